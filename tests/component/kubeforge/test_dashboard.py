"""The `kubeforge dashboard` page in a real browser, with a large cluster: filters, URLs, layout and keys."""

import asyncio
import datetime
import math
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.services.cluster_autoscaler import messages
from kubeforge.dashboard import cluster, comparison
from kubeforge.inventory import load
from kubeforge.pki import expiry_report
from kubeforge.state import local as states
from kubeforge.status import machine_status, observation
from kubeforge.volumes import holdings, listing
from tests.support import browser, dashboards, volume_copies
from tests.support.dashboards import PAGES, load_page, show, view  # noqa: F401  (fixture)

# ruff: noqa: F811
EVIL = "<img src=x onerror=\"document.title='taken'\"><script>document.title='taken'</script>"
LONG_NODE = "ip-10-120-130-140.eu-central-1.compute.internal"
_NOW = datetime.datetime.now(datetime.UTC)
_HOUR_AGO = (_NOW - datetime.timedelta(hours=1)).isoformat()
_INVENTORY = """
all:
  vars: {kubeforge: {name: shown, datastore: sqlite, backup: {schedule: 1d, volumes: true}}}
  children: {control_plane: {hosts: {n0: {ansible_host: 192.0.2.1}}}}
"""
_RUNNING = {"name": "c", "ready": True, "state": {"running": {}}}


class FakeLargeCluster(cluster.Cluster):
    """A cluster of a thousand pods, without an API server or machines."""

    def __init__(self, directory: Path) -> None:
        (directory / "inventory.yml").write_text(_INVENTORY)
        inventory = load.load(directory / "inventory.yml")
        super().__init__(inventory, states.ClusterState(directory / "state"))
        now = datetime.datetime.now(datetime.UTC)
        names = [*(f"n{number}" for number in range(18)), "worker-frankfurt-1", LONG_NODE]
        nodes = list(map(_node, names))
        self.pods = [_pod(f"web-{number:04}", names[number % 20]) for number in range(1000)]
        self.pods += [_pod("large", ""), *_troubled_pods()]
        events = [_event(f"web-{number:04}", now.isoformat()) for number in range(1314)]
        events += [
            _event("migrate", _HOUR_AGO, "zoo") | {"type": "Warning", "message": "Back-off restarting"},
            _event("large", _HOUR_AGO) | {"type": "Warning", "reason": EVIL, "message": EVIL},
        ]
        self._listers = {"nodes": lambda: nodes, "pods": lambda: self.pods, "events": lambda: events}
        self._pending_pod_reasons = messages.Reasons(
            nodes={"large": dict.fromkeys(names, ("Insufficient cpu", EVIL))}
        )
        self._latest_usage = dict.fromkeys(names[1:], (2.0, 2.0**32))
        self._usage_samples += ((now.timestamp() - age, self._latest_usage) for age in (300, 285, 15, 0))
        pvs = [volume_copies.pv(last_copy=volume_copies.copy(), failure=EVIL), volume_copies.pv("new")]
        held = holdings.Holdings(newest={volume_copies.copy().volume: volume_copies.copy()})
        # Many that expire earlier, and renew themselves, precede the one that needs the administrator.
        expiries = [_expiry(f"kubelet.crt on n{number}", 1, renewed=True) for number in range(40)]
        expiries.append(_expiry(f"apiserver.crt on {LONG_NODE}", 5, renewed=False))
        self._status = observation.Status(
            inventory=inventory,
            machines={
                "n0": machine_status.MachineStatus(problem=EVIL),
                "n1": machine_status.MachineStatus(count=4, endings=tuple(expiries)),
            },
            api=observation.ApiStatus(),
            expiries=tuple(expiries),
            volumes=tuple(listing.describe(pvs, [], inventory.settings, volume_copies.NOW, held)),
        )
        change = {"machine": LONG_NODE, "kind": "file", "text": "change /etc/hosts", "diff": f"+{EVIL * 3}"}
        self._comparison = comparison.Comparison(time=now.timestamp(), items=(change,))
        for source in self._sources.values():
            source.max_age = math.inf
            source.confirm()

    async def run(self) -> None:
        await asyncio.Event().wait()

    def replace_pods(self, pods: list[dict[str, Any]]) -> None:
        self.pods = pods
        self._bump_revision()


def _expiry(what: str, days: int, *, renewed: bool) -> expiry_report.Expiry:
    return expiry_report.Expiry(when=_NOW + datetime.timedelta(days=days), what=what, renewed=renewed)


def _node(name: str) -> dict[str, Any]:
    return {
        "metadata": {"name": name, "creationTimestamp": _HOUR_AGO},
        "spec": {},
        "status": {
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
            "nodeInfo": {"kubeletVersion": "v1.37.3", "osImage": "Debian GNU/Linux 12 (bookworm)"},
        },
    }


def _pod(name: str, node: str, namespace: str = "shop", **status: Any) -> dict[str, Any]:
    container = {"name": "c", "image": EVIL, "resources": {"requests": {"cpu": "50m" if node else "9"}}}
    running = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    return {
        "metadata": {"name": name, "namespace": namespace, "uid": name, "creationTimestamp": _HOUR_AGO},
        "spec": {"containers": [container], **({"nodeName": node} if node else {})},
        "status": running | {"containerStatuses": [_RUNNING]} | status if node else {"phase": "Pending"},
    }


def _troubled_pods() -> list[dict[str, Any]]:
    """Their namespace puts them behind the first thousand."""
    # Only a recent crash counts, and this module may have been imported long ago.
    finished_at = datetime.datetime.now(datetime.UTC).isoformat()
    crashed = {"terminated": {"exitCode": 3, "reason": "Error", "finishedAt": finished_at}}
    back_off = {
        "restartCount": 7,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": crashed,
    }
    initializing = {"name": "c", "state": {"waiting": {"reason": "PodInitializing"}}}
    migrate = _pod(
        "migrate", LONG_NODE, "zoo", phase="Pending", conditions=[], containerStatuses=[initializing]
    )
    migrate["spec"]["initContainers"] = [{"name": "i"}]
    migrate["status"]["initContainerStatuses"] = [{"name": "i", **back_off}]
    sidecar = _RUNNING | {"name": "s", "started": True, "restartCount": 1}
    meshed = _pod("meshed", "worker-frankfurt-1", "zoo", initContainerStatuses=[sidecar])
    meshed["spec"]["initContainers"] = [{"name": "s", "restartPolicy": "Always"}]
    between_crashes = _RUNNING | {"restartCount": 5, "lastState": crashed}
    return [migrate, meshed, _pod("worker", "n1", "zoo", containerStatuses=[between_crashes])]


def _event(pod: str, time: str, namespace: str = "shop") -> dict[str, Any]:
    return {
        "metadata": {"name": pod, "uid": pod},
        "involvedObject": {"kind": "Pod", "namespace": namespace, "name": pod},
        "lastTimestamp": time,
        "reason": "Scheduled",
        "message": f"Successfully assigned {namespace}/{pod} to {LONG_NODE}",
    }


@pytest.fixture(scope="module")
def fake(tmp_path_factory: pytest.TempPathFactory) -> FakeLargeCluster:
    return FakeLargeCluster(tmp_path_factory.mktemp("cluster"))


@pytest.fixture(scope="module")
def url(fake: FakeLargeCluster) -> Iterator[str]:
    with dashboards.serve(fake) as url:
        yield url


def http_request(url: str, method: str = "GET", **headers: str) -> tuple[int, str, str]:
    """Returns the status, the content security policy and the body."""
    try:
        response = urllib.request.urlopen(
            urllib.request.Request(url, method=method, headers=headers), timeout=10
        )
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.headers["Content-Security-Policy"], response.read().decode()


def test_dashboard_requires_its_secret_url(url: str) -> None:
    root, token = url[:-1].rsplit("/", 1)
    assert len(token) >= 32
    status, policy, _ = http_request(url)
    assert status == 200 and "default-src 'none'" in policy and "unsafe" not in policy
    for path in ("data", "events?limit=nan", "events?limit=-1", "events?limit=1e999", "load?after=x"):
        assert http_request(url + path)[0] == 200
    for path in ("", f"{token[:-1]}/", token[:-1], "data", "events"):
        status, _, text = http_request(f"{root}/{path}")
        assert status == 404 and token[:-1] not in text
    assert [http_request(url + path)[0] for path in ("../../etc/passwd", "page.py")] == [404, 404]
    # Another site whose name leads here, or a tunnel from another port.
    status, _, text = http_request(url, Host="evil.example.com")
    assert status == 404 and "ssh -L" in text and token not in text
    assert http_request(url, "DELETE")[0] == 405


def test_url_without_the_token_says_what_to_do_and_one_without_the_slash_works(
    url: str, view: browser.Browser
) -> None:
    view.open(url[:-1].rpartition("/")[0])
    view.wait_for_text("body", "lacks its secret token", "`kubeforge dashboard` printed")
    load_page(view, f"{url[:-1]}#nodes")
    assert view.run("location.href") == f"{url}#nodes" and "20 nodes" in view.text("main")


def test_dashboard_renders_thousand_pods_and_escapes_html(url: str, view: browser.Browser) -> None:
    load_page(view, url)
    view.wait_for_text("#state", "live")
    expected = {
        "overview": ("1001 running", f"n0 cannot be reached: {EVIL}", "50 %", "on the 19 of 20 nodes"),
        "nodes": (EVIL, "4 active"),
        "pods": ("1004 pods", "Show 250 more of 754"),
        "pending": ("20 of 20: insufficient CPU", EVIL),
        "events": ("1316 Events",),
        "load": ("Cluster CPU", "unknown of 4 cores"),
        "inventory": ("1 difference at",),
        "maintenance": ("shop/data", EVIL, "it has no copy", "The certificates of n0 have not been read"),
    }
    for page in PAGES:
        show(view, page)
        view.wait_for_text("main", *expected[page])
        assert view.run("document.querySelectorAll('main img, main script').length") == 0
    show(view, "overview")
    assert "kubeforge ssh n0" in view.text(".problems code")
    view.activate(".problems button", "pod shop/large")
    view.wait_for_text("dialog tbody", EVIL)
    assert "taken" not in view.run("document.title")


def test_events_are_filtered_before_they_are_limited(url: str, view: browser.Browser) -> None:
    load_page(view, f"{url}#events")
    assert "Back-off" not in view.wait_for_text("main", "1316 Events", "Show 250 more of 1066")
    view.run("document.querySelector('[type=checkbox]').click()")
    view.wait_for_text("main", "2 of 1316 Events", "Back-off restarting")
    load_page(view, f"{url}#events?filter=zoo/+BACK-OFF")
    view.wait_for_text("main", "1 of 1316 Events", "Back-off restarting")
    load_page(view, f"{url}#pods?pod=zoo/migrate")
    view.wait_for_text("dialog", "Back-off restarting", "exited with code 3", "logs migrate -c i --previous")


@pytest.mark.parametrize(
    ("problem", "row"),
    [
        ("Pod migrate", "migrate"),
        ("Pod worker", "worker"),
        ("Pod large", "shop/large"),
        ("n0 cannot be reached", "n0"),
        ("Certificates expire soon", "apiserver.crt"),
    ],
)
def test_problem_opens_a_list_that_has_its_object(
    url: str, view: browser.Browser, problem: str, row: str
) -> None:
    load_page(view, url)
    view.activate(".problems .tone a", problem)
    view.wait_for_text("tbody tr:first-child .name, .waiting h3", row)


def test_pod_columns_follow_kubectl(url: str, view: browser.Browser) -> None:
    load_page(view, f"{url}#pods?namespace=zoo")
    rows = view.run("[...document.querySelectorAll('tbody tr')].map(r => [...r.cells].map(c => c.innerText))")
    assert [[cell.partition("\n")[0] for cell in row[1:5]] for row in rows] == [
        ["migrate", "Init:CrashLoopBackOff", "0/1", "7"],
        ["worker", "Running", "1/1", "5"],
        ["meshed", "Running", "2/2", "1"],
    ]


def test_reload_and_back_keep_the_filter_the_namespace_and_the_sort(url: str, view: browser.Browser) -> None:
    def assert_state_is_kept() -> None:
        view.wait("document.querySelector('[aria-sort=descending]')?.innerText === 'Pod'")
        assert view.run("[filter.value, document.querySelector('select').value]") == ["zoo/m", "zoo"]
        assert view.text("tbody .name").split() == ["migrate", "meshed"]

    load_page(view, f"{url}#pods")
    for key in "/zoo/m":
        view.press_key(key)
    view.run(
        "{ let s = document.querySelector('select'); s.value = 'zoo'; s.dispatchEvent(new Event('change')) }"
    )
    view.activate("th button", "Pod")
    view.press_key("Enter")  # The heading still has the focus, so this reverses the order.
    assert_state_is_kept()
    load_page(view, view.run("location.href"))
    assert_state_is_kept()
    show(view, "events")
    view.run("history.back()")
    assert_state_is_kept()
    load_page(view, f"{url}#pods?sort=constructor&limit=x&namespace=gone&pod=%")
    view.wait_for_text("body", "No pods match.", "This pod does not exist.")


def test_focus_survives_updates_and_escape_leaves_the_filter(
    url: str, view: browser.Browser, fake: FakeLargeCluster
) -> None:
    def focused() -> str:
        return view.run("document.activeElement.id || document.activeElement.innerText")

    load_page(view, f"{url}#pods")
    for key in ("/", *"web-099", "Escape"):
        view.press_key(key)
    assert focused() != "filter" and view.run("filter.value") == "web-099"
    view.activate("tbody button", "web-0995")
    view.wait_for_text("dialog", "shop/web-0995")
    view.press_key("Escape")
    view.wait("!details.open && !location.hash.includes('pod=')")
    assert focused() == "web-0995"
    pods = fake.pods
    try:
        # The row changes, and moves to the top.
        fake.replace_pods([*pods[:995], _pod("web-0995", "n1", phase="Failed"), *pods[996:]])
        view.wait_for_text("tbody tr:first-child", "Failed")
        assert focused() == "web-0995"
        fake.replace_pods([*pods[:995], *pods[996:]])
        view.wait_for_text(".count", "9 of")
        assert focused() == "web-0990"
    finally:
        fake.replace_pods(pods)
    view.activate("nav a", "Inventory")
    view.activate("summary")
    view.run("dispatchEvent(new Event('redraw'))")
    assert focused() == "change /etc/hosts" and EVIL in view.text("details")


_LAYOUT_ERRORS = """(() => {
  const errors = [], root = document.querySelector('dialog[open]') ?? document.body;
  const texts = document.createTreeWalker(root, NodeFilter.SHOW_TEXT), range = new Range();
  while (texts.nextNode()) {
    const text = texts.currentNode, parent = text.parentElement;
    range.selectNode(text);
    const lines = [...range.getClientRects()], right = Math.max(...lines.map(line => line.right));
    if (!lines.length || !parent.checkVisibility()) continue;
    const box = parent.closest('td, th, .box, .panel, nav, body').getBoundingClientRect();
    if (right > Math.min(box.right, innerWidth) + 1) errors.push(`overflows: ${text.data}`);
    if (lines.length > 2 && text.length / lines.length < 7) errors.push(`too narrow: ${text.data}`);
  }
  if (document.documentElement.scrollWidth > innerWidth) errors.push('the page scrolls sideways');
  return errors.slice(0, 5);
})()"""


@pytest.mark.parametrize("width", [390, 1024, 1280])
def test_every_page_fits_the_screen(url: str, view: browser.Browser, width: int) -> None:
    view.resize(width)
    try:
        load_page(view, url)
        for page in PAGES:
            show(view, page)
            view.wait_for_text("main", "1316 Events" if page == "events" else "")
            assert view.run(_LAYOUT_ERRORS) == [], page
        view.run("location.hash = 'pods?pod=zoo/migrate'")
        view.wait_for_text("dialog", "Back-off restarting")
        assert view.run(_LAYOUT_ERRORS) == []
    finally:
        view.resize(1280)
