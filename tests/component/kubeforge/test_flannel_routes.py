"""flannel's direct IPv6 routes give way to those through its tunnel, in a real kernel."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import flannel_routes
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.component.netns import Namespaces

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
RANGE = "fd00:1:0:2::/64"
ADMINISTRATORS_ROUTES = ("fd00:2::/64", "fd00:1:0:f0::/60", "fd00:1:0:3::7")
#: Like flannel, it tries to add its route at the start. Its last attempt can coincide with the SIGTERM.
FLANNEL = f"""
import os, pathlib, signal, subprocess, sys
def add_route():
    subprocess.run("ip route replace {RANGE} via fd00:1:0:2:: dev flannel-v6.1 onlink".split())
pathlib.Path("/proc/self/comm").write_text("flanneld")
signal.signal(signal.SIGTERM, lambda *_: (add_route(), os._exit(0)))
add_route()
print(flush=True)
sys.stdin.read()
"""
TUNNEL = ("link add flannel-v6.1 type vxlan id 1 dstport 8472", "link set flannel-v6.1 up")


@pytest.fixture
def node():
    with contextlib.closing(Namespaces()) as namespaces:
        yield namespaces.add("node")


@pytest.fixture(autouse=True)
def direct_routes(node, tmp_path: Path, monkeypatch):
    settings = "FLANNEL_IPV6_NETWORK=fd00:1::/56\nFLANNEL_IPV6_SUBNET=fd00:1:0:1::1/64\n"
    (tmp_path / "subnet.env").write_text(f"FLANNEL_NETWORK=10.244.0.0/16\n{settings}")
    monkeypatch.setattr(flannel_routes, "SUBNET_FILE", str(tmp_path / "subnet.env"))
    node.ip(
        "link add eth0 type veth peer name peer",
        "link set peer up",
        "link set eth0 up",
        "addr add fd00:9::1/64 dev eth0 nodad",
        f"route add {RANGE} via fd00:9::2",
        *(f"route add {route} via fd00:9::3" for route in ADMINISTRATORS_ROUTES),
    )


def start_flannel(node, starts=1):
    """A shell takes the kubelet's place, and restarts it."""
    command = ["sh", "-c", "; sleep 1; ".join(['"$0" -c "$1"'] * starts), sys.executable, FLANNEL]
    process = node.call(lambda: subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    process.stdout.readline()
    # Most kernels refuse flannel's route while the direct one exists. The newest ones replace it.
    node.ip(f"route replace {RANGE} via fd00:9::2")
    return process


def test_direct_route_is_replaced_only_once_flannel_runs_with_vxlan(node):
    with start_flannel(node):
        assert node.call(flannel_routes.find_outdated) == []
    node.ip(*TUNNEL)
    assert node.call(flannel_routes.find_outdated) == []
    with start_flannel(node, starts=2):
        assert node.call(flannel_routes.find_outdated) == [RANGE]
        node.call(lambda: flannel_routes.replace(RANGE))
        assert "dev flannel-v6.1" in node.exec("ip", "-6", "route", "show", RANGE)
        node.ip(f"route add {RANGE} via fd00:9::4 metric 2000")
        assert node.call(flannel_routes.find_outdated) == []
    assert node.exec("ip", "-6", "route").count("via fd00:9::3") == len(ADMINISTRATORS_ROUTES)


def test_flannel_that_does_not_start_again_is_an_error(node, monkeypatch):
    monkeypatch.setattr(flannel_routes, "RESTART_SECONDS", 1)
    node.ip(*TUNNEL)
    with start_flannel(node), pytest.raises(Failure, match="flannel has not started again"):
        node.call(lambda: flannel_routes.replace(RANGE))
