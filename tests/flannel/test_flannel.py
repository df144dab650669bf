"""flannel, a third-party network plugin, installed by its manifest instead of our pod network."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e import two_families
from tests.e2e.cluster import Cluster
from tests.flannel import images

_SETTINGS: dict[str, Any] = {
    "name": "flannel",
    "provider": "local",
    "datastore": "sqlite",
    "local": {"network": "10.90.102.0/24"},
    "network": {"plugin": "flannel"},
    "pod_cidr": "10.244.0.0/16,fd00:10:244::/56",
    "service_cidr": "10.96.0.0/12,fd00:10:96::/112",
    "addons": [{"name": "flannel", "manifests": ["kube-flannel.yml"]}],
    "images": {"archives": ["flannel.tar", "plugin.tar"]},
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The manifest, and archives of the images that it names."""
    for program in ("go", "iptables"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not here")
    directory = tmp_path_factory.mktemp("flannel")
    images.build(directory)
    return directory


@pytest.fixture(scope="module")
def cluster(folder: Path) -> Iterator[Cluster]:
    machines = {
        "control_plane": {"hosts": {"fl1": {"ansible_host": "10.90.102.11"}}},
        "workers": {"hosts": {"fl2": {"ansible_host": "10.90.102.12"}}},
    }
    new_cluster = Cluster(
        folder, "flannel", {"all": {"vars": {"kubeforge": _SETTINGS}, "children": machines}}
    )
    try:
        yield new_cluster
    finally:
        new_cluster.down()


def test_pods_of_two_machines_reach_each_other_through_flannel(cluster: Cluster) -> None:
    assert "a pod reaches a pod by name" in cluster.up("-v")
    routes = cluster.on("fl1", "ip", "route", "show", "via", "10.90.102.12")
    assert routes.startswith("10.244.") and "cni0" in cluster.on(
        "fl2", "ip", "link", "show", "type", "bridge"
    )
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=120).stdout
    two_families.check_dual_stack_addresses(cluster)
    two_families.check_traffic(cluster)
