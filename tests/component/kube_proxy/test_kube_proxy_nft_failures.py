"""kube-proxy works beside the sets of a newer nft, and says so when it cannot write its rules."""

import os
import shutil
from pathlib import Path

import pytest

from tests.component import newer_nft
from tests.component.kube_proxy.proxy_machine import ProxyNode, eventually


def wait_for_pod(proxy_node: ProxyNode, address: str, pod: str) -> None:
    eventually(lambda: proxy_node.request_from("node", address, 80)[0] == pod, f"{pod} responds")


def test_services_are_updated_beside_a_set_of_a_newer_nft(proxy_node: ProxyNode) -> None:
    for pod in ("pod-a", "pod-b"):
        proxy_node.serve(pod, 8080)
    newer_nft.add_set(proxy_node.node)
    address = proxy_node.create_service("web", sessionAffinity="ClientIP")["spec"]["clusterIP"]
    for pod in ("pod-a", "pod-b"):
        proxy_node.set_endpoints("web", pod)
        wait_for_pod(proxy_node, address, pod)
    assert proxy_node.log.count("writing the table ip ") == 1

    clients = proxy_node.affinity_clients()
    proxy_node.stop()
    proxy_node.start()
    restarted = proxy_node.create_service("after-restart")["spec"]["clusterIP"]
    eventually(lambda: restarted in proxy_node.table(), "the new Service")
    assert clients and proxy_node.affinity_clients() == clients
    assert "sync failed" not in proxy_node.log and "changed by another process" not in proxy_node.log

    # As if a newer nft had written our own table.
    proxy_node.stop()
    newer_nft.add_set(proxy_node.node, "ip kube-proxy")
    proxy_node.set_endpoints("web", "pod-a")
    proxy_node.start()
    wait_for_pod(proxy_node, address, "pod-a")
    tables = {"ip other", "ip kube-proxy", "ip6 kube-proxy"}
    eventually(lambda: newer_nft.table_names(proxy_node.node) == tables, "no temporary table")


def test_livez_fails_while_the_rules_cannot_be_written(
    proxy_node: ProxyNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Load balancers ask /healthz, and keep using the existing rules for two sync periods, as upstream."""
    broken, nft = tmp_path / "broken", tmp_path / "nft"
    nft.write_text(f'#!/bin/sh\n[ -e {broken} ] && exit 1\nexec {shutil.which("nft")} "$@"\n')
    nft.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    proxy_node.stop()
    proxy_node.start(nftables={"syncPeriod": "1h", "minSyncPeriod": "50ms"})
    broken.touch()
    proxy_node.create_service("unwritten")
    eventually(lambda: proxy_node.healthz(10256, "/livez") == 503, "a failing /livez")
    assert proxy_node.healthz(10256) == 200
    broken.unlink()
    eventually(lambda: proxy_node.healthz(10256, "/livez") == 200, "a passing /livez")
