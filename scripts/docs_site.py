"""MkDocs hooks that put the repository's other documents into the site, so that links to them work there too.

The pages link to files such as ``../CHANGELOG.md`` by their place in the repository. In the site those files
are below ``project/``, and the README is the home page. The hooks also prepare tables for ``docs/site.css``.
"""

import html
import itertools
import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parents[1]
_LINK = re.compile(r"(?<=\]\()(?![a-z]+://)([^)#\s]+)")
#: Where a line may break in a name or path: after punctuation, before a capital, or else after 20 letters.
_BREAK = re.compile(r"(?<=\w[/._:=,|])(?=[A-Za-z])|(?<=[a-z]{3})(?=[A-Z][a-z])|\w{20}(?=\w)")
#: Comments in table rows name constants and tests. `_fit_table` would escape their ends.
_COMMENT = re.compile(r"<!--.*?-->")
_LONG_WORD = re.compile(r"\S{25,}")
_PROJECT_FILES = (
    *("*.md", "LICENSE", "benchmarks/README.md", "tests/*/README.md"),
    *("examples/*.yaml", "examples/*/README.md", "inventories/*.yml", "playbooks/**/README.md"),
)


def site_path(path: str) -> str:
    """Return where a file of the repository is in the site."""
    if path == "README.md":
        return "index.md"
    return path.removeprefix("docs/") if path.startswith("docs/") else f"project/{path}"


def on_files(files: Files, config: Any) -> Files:
    for source in (source for pattern in _PROJECT_FILES for source in sorted(ROOT.glob(pattern))):
        files.append(
            File.generated(config, site_path(source.relative_to(ROOT).as_posix()), abs_src_path=str(source))
        )
    return files


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    directory = Path(page.file.abs_src_path).relative_to(ROOT).parent.as_posix()

    def rewrite_link(link: re.Match[str]) -> str:
        target = site_path(posixpath.normpath(posixpath.join(directory, link[0])))
        return posixpath.relpath(target, posixpath.dirname(page.file.src_uri) or ".")

    return _LINK.sub(rewrite_link, _COMMENT.sub("", markdown))


def on_post_page(output: str, **_: Any) -> str:
    return re.sub(r"<table>.*?</table>", lambda table: _fit_table(table[0]), output, flags=re.DOTALL)


def _fit_table(table: str) -> str:
    """Let long names wrap, and label each cell with its column's heading for narrow screens."""
    headings = [re.sub(r"<[^>]+>", "", text) for text in re.findall(r"<th\b[^>]*>(.*?)</th>", table)]
    labels = itertools.cycle(html.escape(html.unescape(heading)) for heading in headings)
    table = re.sub(r"<td\b", lambda _: f'<td data-label="{next(labels)}"', table)
    return re.sub(r"(?<=>)[^<]+", lambda text: _add_break_points(text[0]), table)


def _add_break_points(markup: str) -> str:
    # GitHub needs the backslash before a bar in a table's code, but MkDocs would show it.
    text = html.unescape(markup).replace("\\|", "|")
    text = _LONG_WORD.sub(lambda word: _BREAK.sub("\\g<0>\0", word[0]), text)
    return html.escape(text, quote=False).replace("\0", "<wbr>")
