"""In a real browser, the dashboard says what is out of date or forbidden in a cluster with faults."""

import contextlib
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge import errors
from kubeforge.dashboard import cluster, sources
from kubeforge.dev import launch
from kubeforge.inventory import load
from kubeforge.state import local as states
from kubeforge.testing.client import Client
from tests.support import browser, dashboards
from tests.support.dashboards import PAGES, load_page, show, view  # noqa: F401  (fixture)

# ruff: noqa: F811
ALL_CLEAR = "No problems found."
_SINCE = r"since \d+:\d\d:\d\d.* \(\d+ (s|min)\): "


@pytest.fixture(scope="module")
def running() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=2, faults="{}", arguments=("--user=ana=view",))) as started:
        yield started


@pytest.fixture(scope="module")
def api(running: launch.RunningCluster) -> Iterator[Client]:
    with contextlib.closing(Client(running.kubeconfig)) as client:
        yield client


@pytest.fixture(scope="module")
def url(running: launch.RunningCluster) -> Iterator[str]:
    """A dashboard that polls more often, and waits less for a watch, than the real one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster, "SAMPLE_SECONDS", 1.0)
        patch.setattr(sources, "WATCH_SECONDS", 2)
        cluster_view = cluster.Cluster(kubeconfig=running.kubeconfig)
        cluster_view._sources["pods"].max_age = 5
        with dashboards.serve(cluster_view) as url:
            yield url


@contextlib.contextmanager
def faults(api: Client, *rules: dict[str, Any]) -> Iterator[None]:
    api("PUT", "/debug/faults/test", {"rules": [{"userAgents": ["kubeforge"], **rule} for rule in rules]})
    try:
        yield
    finally:
        api("DELETE", "/debug/faults/test")


def wait_until_live(view: browser.Browser, url: str) -> None:
    load_page(view, url)
    assert "since" not in view.wait_for_text("body", "live", ALL_CLEAR, "2 of 2 ready")


def test_failing_lists_and_watches_are_shown_on_every_page(
    view: browser.Browser, url: str, api: Client
) -> None:
    wait_until_live(view, url)
    resources = {"resources": ["nodes", "pods", "events"], "verbs": ["list", "watch"]}
    with faults(api, {"refuse": 500, **resources}):
        view.wait_for_text(".notice", "nodes, pods, Events", "etcdserver: request timed out")
        api.merge("/api/v1/nodes/node-1", {"spec": {"unschedulable": True}})
        for page in PAGES:
            text = show(view, page)
            assert re.search(f"Out of date {_SINCE}nodes, pods, Events", text), page
            assert ALL_CLEAR not in text and "All pods are scheduled" not in text
        assert view.text("#state") == "out of date" and view.run("document.title").startswith("(out of date)")
        view.run("location.hash = 'overview?pod=default/web'")
        view.wait_for_text("dialog", "Out of date", "Unknown, because the Events are not current.")
        view.press_key("Escape")
    view.wait_for_text("body", "node-1 is cordoned.", "kubectl uncordon node-1", "live")
    api.merge("/api/v1/nodes/node-1", {"spec": {"unschedulable": False}})


def test_watch_that_hangs_is_out_of_date(view: browser.Browser, url: str, api: Client) -> None:
    wait_until_live(view, url)
    with faults(api, {"delay": "9s", "resources": ["pods"], "verbs": ["watch"]}):
        assert re.search(
            f"Out of date {_SINCE}pods. There has been no", view.wait_for_text(".notice", "pods")
        )
        assert ALL_CLEAR not in view.text()


def test_usage_is_not_shown_while_the_metrics_api_fails(view: browser.Browser, url: str, api: Client) -> None:
    wait_until_live(view, url)
    view.wait_for_text("main", " %")
    with faults(api, {"refuse": 503, "resources": ["*.metrics.k8s.io"]}):
        assert re.search(f"Out of date {_SINCE}CPU and memory usage", view.wait_for_text(".notice", "503"))
        for page in ("nodes", "load", "overview"):
            text = show(view, page)
            assert " %" not in text and ALL_CLEAR not in text, page
    view.wait_for_text("main", " %", ALL_CLEAR)


def test_without_an_inventory_nothing_is_claimed_about_backups(view: browser.Browser, url: str) -> None:
    load_page(view, url)
    text = show(view, "maintenance")
    assert "are not checked with --kubeconfig" in text and "no backup" not in text
    assert "are not checked with --kubeconfig" in show(view, "inventory")


def test_forbidden_nodes_and_a_dashboard_that_hangs_or_stops(
    view: browser.Browser, running: launch.RunningCluster
) -> None:
    kubeconfig = running.kubeconfig.with_name("users") / "ana.conf"
    command = [sys.executable, "-m", "kubeforge", "dashboard", "--no-browser", f"--kubeconfig={kubeconfig}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            load_page(view, process.stdout.readline().split()[-1])
            text = view.wait_for_text("main", 'User "ana" cannot list resource "nodes"', "0 running")
            assert (
                re.search(f"Forbidden {_SINCE}nodes", text) and "0 of 0" not in text and ALL_CLEAR not in text
            )
            assert view.text("#state") == "incomplete" and "The nodes have not been read." in show(
                view, "nodes"
            )
            process.send_signal(signal.SIGSTOP)
            text = view.wait_for_text(".notice", "kubeforge dashboard does not respond.")
            assert re.search(f"Out of date {_SINCE}everything", text) and view.text("#state") == "out of date"
            process.send_signal(signal.SIGCONT)
            view.wait_for_text("#state", "incomplete")
        finally:
            process.send_signal(signal.SIGCONT)
            process.terminate()
        assert process.communicate(timeout=30)[1] == ""
    view.wait_for_text(".notice", "kubeforge dashboard has stopped")


def test_inventory_is_read_again_and_failed_checks_of_machines_are_shown(
    view: browser.Browser, running: launch.RunningCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise errors.StateError("the known hosts are unreadable")

    monkeypatch.setattr(cluster, "MACHINE_POLL_SECONDS", 0.5)
    monkeypatch.setattr(cluster.cluster_status, "collect_status", fail)
    path, state = tmp_path / "inventory.yml", states.ClusterState(tmp_path / "state")
    inventory = """
all:
  vars: {kubeforge: {name: shown, datastore: sqlite, backup: {schedule: 1d}}}
  children: {control_plane: {hosts: {node-1: {ansible_host: 192.0.2.1}}}}
"""
    path.write_text(inventory)
    state.super_admin_kubeconfig.parent.mkdir(parents=True)
    state.super_admin_kubeconfig.write_bytes(running.kubeconfig.read_bytes())
    cluster_view = cluster.Cluster(load.load(path), state, reload_inventory=lambda: load.load(path))
    with dashboards.serve(cluster_view) as url:
        load_page(view, f"{url}#maintenance")
        text = view.wait_for_text("main", "the known hosts are unreadable", "1d")
        assert re.search(f"Unavailable {_SINCE}the checks of machines", text) and "no backup" not in text
        path.write_text(inventory.replace("1d", "6h"))
        view.wait_for_text("dl", "6h")
        path.write_text(inventory.replace("schedule", "timetable"))
        assert re.search(f"Out of date {_SINCE}the inventory", view.wait_for_text(".notice", "timetable"))
