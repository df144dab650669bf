"""The built manual in a real browser: its tables fit, it can be searched, and it needs no other host."""

import contextlib
import functools
import http.server
import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser, find_browser

ROOT = Path(__file__).parents[3]
pytestmark = pytest.mark.skipif(find_browser() is None, reason="needs Chromium")

# Each page's article is shown in the open page, because loading a page also builds the search index.
_MEASURE_TABLES = """async page => {
  const parsed = new DOMParser().parseFromString(await (await fetch(page)).text(), "text/html");
  parsed.querySelectorAll("img").forEach(image => image.remove());
  const article = document.querySelector("article");
  article.innerHTML = parsed.querySelector("article").innerHTML;
  return [...article.querySelectorAll("table")].map(table => ({
    name: page + ": " + table.textContent.trim().slice(0, 60),
    overflow: table.getBoundingClientRect().left + table.scrollWidth - article.getBoundingClientRect().right,
  }));
}"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--quiet", "--site-dir", str(directory)]
    subprocess.run(command, cwd=ROOT, check=True)
    return directory


@pytest.fixture(scope="module")
def url(site: Path) -> Iterator[str]:
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(site))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture(scope="module")
def browser(url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with contextlib.closing(Browser(tmp_path_factory.mktemp("profile"), dark=True)) as browser:
        browser.open(url + "develop.html")
        browser.wait("location.pathname == '/develop.html' && document.readyState == 'complete'")
        yield browser


def test_site_has_a_dark_mode_copy_buttons_and_search(browser: Browser, url: str) -> None:
    browser.wait("document.body.dataset.mdColorScheme == 'slate'")
    browser.wait("document.querySelectorAll('pre [data-clipboard-target]').length")
    browser.run("document.querySelector('[name=query]').focus()")
    for key in "vxlan":
        browser.press_key(key)
    browser.wait("document.querySelectorAll('.md-search-result__link[href*=networking]').length")
    browser.press_key("Escape")
    loaded = browser.run("performance.getEntriesByType('resource').map(entry => entry.name)")
    assert loaded and [name for name in loaded if not name.startswith(url)] == []


def test_no_page_loads_anything_from_another_host(site: Path) -> None:
    reference = re.compile(
        r"""<(?:link|script|img|iframe)\b[^>]*="(?:https?:)?//[^>]*|url\(["']?(?:https?:)?//"""
    )
    files = [*site.rglob("*.html"), *site.rglob("*.css")]
    assert [match for file in files for match in reference.findall(file.read_text())] == []


@pytest.mark.parametrize("width", [1280, 768, 360], ids=["laptop", "tablet", "phone"])
def test_every_table_fits_the_page(browser: Browser, site: Path, url: str, width: int) -> None:
    browser.send_command(
        "Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False
    )
    pages = sorted(url + file.relative_to(site).as_posix() for file in site.rglob("*.html"))
    tables = [table for page in pages for table in browser.run(f"({_MEASURE_TABLES})({json.dumps(page)})")]
    assert len(tables) > 100
    assert [table for table in tables if table["overflow"] > 1] == []
