"""flannel's direct IPv6 routes give way to those through its tunnel, in a real kernel."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import flannel_routes

from tests.component.kubeforge.test_network_cleanup import node as node

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
RANGE = "fd00:1:0:2::/64"
#: Like flannel and the kubelet together, it tries to add its route at the start and after a SIGTERM.
FLANNEL = f"""
import pathlib, signal, subprocess, sys
def add_route(*_):
    subprocess.run("ip route replace {RANGE} via fd00:1:0:2:: dev flannel-v6.1 onlink".split())
pathlib.Path("/proc/self/comm").write_text("flanneld")
signal.signal(signal.SIGTERM, add_route)
add_route()
print(flush=True)
sys.stdin.read()
"""


def test_direct_route_is_replaced_only_once_flannel_runs_with_vxlan(node, tmp_path: Path, monkeypatch):
    (tmp_path / "subnet.env").write_text("FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_IPV6_NETWORK=fd00:1::/56\n")
    monkeypatch.setattr(flannel_routes, "SUBNET_FILE", str(tmp_path / "subnet.env"))
    node.ip(
        "link add eth0 type veth peer name peer",
        "link set peer up",
        "link set eth0 up",
        "addr add fd00:9::1/64 dev eth0 nodad",
        f"route add {RANGE} via fd00:9::2",
        "route add fd00:2::/64 via fd00:9::2",
    )

    def start_flannel() -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [sys.executable, "-c", FLANNEL], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        process.stdout.readline()
        return process

    with node.call(start_flannel):
        assert node.call(flannel_routes.find_outdated) == []
    node.ip("link add flannel-v6.1 type vxlan id 1 dstport 8472", "link set flannel-v6.1 up")
    assert node.call(flannel_routes.find_outdated) == []
    with node.call(start_flannel):
        assert node.call(flannel_routes.find_outdated) == [RANGE]
        node.call(lambda: flannel_routes.replace(RANGE))
        assert "dev flannel-v6.1" in node.exec("ip", "-6", "route", "show", RANGE)
        assert node.call(flannel_routes.find_outdated) == []
    assert "dev eth0" in node.exec("ip", "-6", "route", "show", "fd00:2::/64")
