"""The real keepalived accepts kube-network's configuration without a warning."""

import asyncio
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from control_plane.node.network import keepalived, vrrp
from tests.component.netns import Namespace, Namespaces
from tests.component.network.vrrp_machines import ROLES, check_keepalived_configuration

_LINKS = (vrrp.Link("10.77.0.1", "eth0", "eth0"), vrrp.Link("fd00:77::1", "eth0", "eth1"))
_INSTANCES = (
    vrrp.Instance(address="10.77.0.100", router_id=100, priority=240, peers=("10.77.0.2",), local=True),
    vrrp.Instance(address="10.77.0.101", router_id=101, priority=240, peers=()),
    vrrp.Instance(address="fd00:77::100", router_id=100, priority=230, peers=("fd00:77::2",)),
    vrrp.Instance(address="fd00:77::101", router_id=101, priority=240, peers=(), local=False),
)


@pytest.fixture
def node() -> Iterator[Namespace]:
    spaces = Namespaces()
    try:
        space = spaces.add("node")
        space.ip("link add eth0 type veth peer name eth1", "link set eth0 up", "link set eth1 up")
        space.ip("addr add 10.77.0.1/24 dev eth0", "addr add fd00:77::1/64 dev eth0 nodad")
        yield space
    finally:
        spaces.close()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Stands for /run/kube-network, with the files that kube-network writes before the configuration."""
    path = tmp_path / "run/kube-network"
    path.mkdir(parents=True)
    for name, content in vrrp.render_track_files(_INSTANCES, proxy_works=True).items():
        (path / name).write_text(content)
    return path


def install_config(node: Namespace, directory: Path) -> Path:
    path = directory / keepalived.CONFIG_NAME
    text = vrrp.render_config(_INSTANCES, own_name="node", links=_LINKS, folder=str(directory))
    assert node.call(lambda: asyncio.run(keepalived._install_config(path, text)))
    return path


def test_first_configuration_is_valid_before_systemd_creates_the_runtime_directory(
    node: Namespace, directory: Path
) -> None:
    check_keepalived_configuration(node, install_config(node, directory))


def test_keepalived_tracks_its_files_in_the_sandbox_of_its_unit(node: Namespace, directory: Path) -> None:
    """keepalived 2.3 ignores track files on a read-only mount, as ProtectSystem=strict creates them."""
    path, run = install_config(node, directory), directory.parent
    unit = (ROLES / "kube_network/templates/keepalived.service.j2").read_text()
    writable = " ".join(re.findall(r"^ReadWritePaths=(.*)", unit, re.MULTILINE)).replace("/run/", f"{run}/")
    script = f"""
        mount --bind {run} {run}
        for path in {writable}; do mount --bind $path $path; done
        mount -o remount,bind,ro {run}
        exec keepalived --config-test --use-file={path}
    """
    command = ["ip", "netns", "exec", node.name, "sh", "-ec", script]  # ip creates a mount namespace.
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")
