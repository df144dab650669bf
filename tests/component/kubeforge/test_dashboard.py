"""The `kubeforge dashboard` page: access control, and a large cluster in a real browser."""

import asyncio
import datetime
import json
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.services.cluster_autoscaler import messages
from kubeforge.dashboard import cluster, server
from kubeforge.dev import launch
from kubeforge.inventory import load
from kubeforge.state import local as states
from kubeforge.status import machine_status, observation
from kubeforge.volumes import holdings, listing
from tests.support import browser, volume_copies

EVIL = "<img src=x onerror=\"document.title='taken'\"><script>document.title='taken'</script>"
_INVENTORY = """
all:
  vars: {kubeforge: {name: shown, datastore: sqlite, backup: {schedule: 1d, volumes: true}}}
  children: {control_plane: {hosts: {n0: {ansible_host: 192.0.2.1}}}}
"""


class FakeLargeCluster(cluster.Cluster):
    """A fake cluster of a thousand pods, without an API server."""

    def __init__(self, directory: Path) -> None:
        (directory / "inventory.yml").write_text(_INVENTORY)
        super().__init__(load.load(directory / "inventory.yml"), states.ClusterState(directory / "state"))
        created = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)
        nodes = [_node(f"n{number}", created) for number in range(20)]
        pods = [_pod(f"web-{number:04}", f"n{number % 20}", created) for number in range(1000)]
        pods.append(_pod("large", "", created))
        event = {"metadata": {"name": "e"}, "type": "Warning", "reason": EVIL, "message": EVIL}
        self._listers = {"nodes": lambda: nodes, "pods": lambda: pods, "events": lambda: [event]}
        self._pending_pod_reasons = messages.Reasons(
            nodes={"large": {f"n{number}": ("Insufficient cpu", EVIL) for number in range(20)}}
        )
        self._machine_rows = {"n0": {"problem": EVIL, "down": (), "count": 0, "release": ""}}
        pvs = [volume_copies.pv(last_copy=volume_copies.copy(), failure=EVIL), volume_copies.pv("new")]
        held = holdings.Holdings(newest={volume_copies.copy().volume: volume_copies.copy()})
        volumes = listing.describe(
            pvs, [], load.load(directory / "inventory.yml").settings, volume_copies.NOW, held
        )
        self._status = observation.Status(
            inventory=load.load(directory / "inventory.yml"),
            machines={"n0": machine_status.MachineStatus(problem=EVIL)},
            api=observation.ApiStatus(),
            volumes=tuple(volumes),
        )
        self._informers_synced = True


def _node(name: str, created: datetime.datetime) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "creationTimestamp": created.isoformat()},
        "spec": {},
        "status": {
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    }


def _pod(name: str, node: str, created: datetime.datetime) -> dict[str, Any]:
    container = {"name": "c", "image": EVIL, "resources": {"requests": {"cpu": "50m" if node else "9"}}}
    status = {"phase": "Running", "containerStatuses": [{"name": "c", "ready": True, "state": {}}]}
    return {
        "metadata": {
            "name": name,
            "namespace": "shop",
            "uid": name,
            "creationTimestamp": created.isoformat(),
        },
        "spec": {"containers": [container], **({"nodeName": node} if node else {})},
        "status": status if node else {"phase": "Pending"},
    }


@pytest.fixture
async def url(tmp_path: Path) -> AsyncIterator[str]:
    page = server.Dashboard(FakeLargeCluster(tmp_path))
    try:
        yield await page.start(0)
    finally:
        await page.stop()


def http_request(url: str, method: str = "GET", **headers: str) -> tuple[int, str]:
    request = urllib.request.Request(url, method=method, headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=10) as response:
            return response.status, response.headers.get("Content-Security-Policy", "")
    except urllib.error.HTTPError as error:
        with error:
            return error.code, ""


async def test_dashboard_requires_its_secret_url(url: str) -> None:

    async def status(url: str, method: str = "GET", **headers: str) -> int:
        return (await asyncio.to_thread(http_request, url, method, **headers))[0]

    root, token = url[:-1].rsplit("/", 1)
    assert len(token) >= 32
    status_code, policy = await asyncio.to_thread(http_request, url)
    assert status_code == 200 and "default-src 'none'" in policy and "unsafe" not in policy
    assert await status(f"{url}data") == 200
    for wrong_url in (
        f"{root}/",
        f"{root}/{token[:-1]}/",
        f"{root}/data",
        f"{url}../../etc/passwd",
        f"{url}page.py",
    ):
        assert await status(wrong_url) == 404
    # Another site whose name leads here.
    assert await status(url, Host="evil.example.com") == 404
    assert await status(url, "DELETE") == 405


@pytest.fixture(scope="module")
def view(tmp_path_factory: pytest.TempPathFactory) -> Iterator[browser.Browser]:
    if browser.find_browser() is None:
        pytest.skip(f"there is no browser: {' or '.join(browser.PROGRAMS)}")
    instance = browser.Browser(tmp_path_factory.mktemp("browser"))
    try:
        yield instance
    finally:
        instance.close()


async def test_dashboard_renders_thousand_pods_and_escapes_html(url: str, view: browser.Browser) -> None:

    def check_page() -> None:
        view.open(url)
        view.wait("document.getElementById('state')?.textContent === 'live'")
        assert "1000 running" in view.run("document.body.innerText")
        problem = view.run("document.querySelector('.matters li').innerText")
        assert f"n0 cannot be reached: {EVIL}" in problem and "Affects: machine n0" in problem
        assert view.run("document.querySelector('.matters code').textContent") == "kubeforge ssh n0"
        for number, page in enumerate(
            ("nodes", "pods", "pending", "events", "load", "inventory", "maintenance"), 2
        ):
            view.press_key(str(number))
            view.wait(f"document.querySelector('nav [aria-current]').hash === '#{page}'")
            assert view.run("document.querySelectorAll('main img, main script').length") == 0
            if page == "events":
                assert EVIL in view.run("document.querySelector('main').textContent")
            if page == "maintenance":
                view.wait("document.querySelector('[aria-label=\"Volume backups\"] tbody tr')?.offsetHeight")
                text = view.run("document.querySelector('main').innerText")
                assert "shop/data" in text and EVIL in text and "it has no copy" in text
            if page == "pending":
                assert "20 of 20: insufficient CPU" in view.run("document.querySelector('main').textContent")
        view.press_key("1")
        view.wait("document.querySelector('nav [aria-current]').hash === '#overview'")
        view.run("location.hash = 'maintenance'")
        view.wait("document.querySelector('nav [aria-current]').hash === '#maintenance'")
        view.press_key("3")
        view.wait("document.querySelectorAll('tbody tr').length === 250")
        view.press_key("/")
        for key in "web-0999":
            view.press_key(key)
        view.wait("document.querySelectorAll('tbody tr').length === 1")
        view.run("document.querySelector('tbody button').focus()")
        view.press_key("Enter")
        view.wait("document.getElementById('details').open")
        assert EVIL in view.run("document.getElementById('details').textContent")
        view.press_key("Escape")
        view.wait("!document.getElementById('details').open")
        assert "taken" not in view.run("document.title")

    await asyncio.to_thread(check_page)


async def test_dashboard_shows_a_development_cluster() -> None:
    with await asyncio.to_thread(launch.start, launch.Options(nodes=2)) as running:
        view = cluster.Cluster(kubeconfig=running.kubeconfig)
        async with cluster.run_updates(view), asyncio.timeout(120):
            view.start_plan()
            while not (data := json.loads(view.snapshot_json()))["loaded"]:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    assert [node["name"] for node in data["nodes"]] == ["node-1", "node-2"]
    assert (data["api"], data["problem"], data["attention"]) == (running.server, "", [])
    assert data["comparison"]["error"] == "This cluster has no inventory."
