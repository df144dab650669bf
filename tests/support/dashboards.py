"""Runs a dashboard in a thread, and opens it in a browser."""

import asyncio
import contextlib
from collections.abc import Iterator
from concurrent import futures

import pytest

from kubeforge.dashboard import cluster, server
from tests.support import browser

PAGES = ("overview", "nodes", "pods", "pending", "events", "load", "inventory", "maintenance")


@contextlib.contextmanager
def serve(cluster_view: cluster.Cluster) -> Iterator[str]:
    """Yields the dashboard's URL."""
    started: futures.Future[tuple[str, asyncio.Task[None]]] = futures.Future()

    async def run() -> None:
        dashboard = server.Dashboard(cluster_view)
        url = await dashboard.start(0)
        async with cluster.run_updates(cluster_view) as task:
            started.set_result((url, task))
            await asyncio.wait([task])
        await dashboard.stop()

    with futures.ThreadPoolExecutor(1) as pool:
        thread = pool.submit(asyncio.run, run())
        url, task = started.result(30)
        try:
            yield url
        finally:
            if not task.done():
                task.get_loop().call_soon_threadsafe(task.cancel)
            thread.result(30)


@pytest.fixture(scope="module")
def view(tmp_path_factory: pytest.TempPathFactory) -> Iterator[browser.Browser]:
    if browser.find_browser() is None:
        pytest.skip(f"there is no browser: {' or '.join(browser.PROGRAMS)}")
    with contextlib.closing(browser.Browser(tmp_path_factory.mktemp("browser"), width=1280)) as instance:
        yield instance


def load_page(view: browser.Browser, url: str) -> None:
    """Loads the page anew, also if only the fragment differs, and waits for its data."""
    view.open("about:blank")
    view.wait("location.href === 'about:blank'")
    view.open(url)
    view.wait("Boolean(document.querySelector('nav [aria-current]'))")


def show(view: browser.Browser, page: str) -> str:
    """Switches to a page with its key, and returns its text."""
    view.press_key(str(PAGES.index(page) + 1))
    view.wait(f"document.querySelector('nav [aria-current]').hash === '#{page}'")
    return view.text("main")
