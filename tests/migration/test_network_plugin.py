"""The CNI plugin changes on an installed cluster under load, in all six directions.

flannel's images are built with Go. Those of Calico and CoreDNS are pulled by podman, unless PLATFORM_SOURCES
names a directory with `manifests/` and `images/`, as for `make test-platform`.
"""

import contextlib
import fnmatch
import os
import re
import types
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.convergence import snapshots
from tests.e2e.cluster import Object, eventually
from tests.flannel import images as flannel_images
from tests.migration.loaded_cluster import FLAG, NAMESPACE, PREFIX, LoadedCluster, running
from tests.platform_stack.mirror import Mirror

pytestmark = pytest.mark.long

_MIRROR_PORT = 15000
_SOURCES = Path(path).resolve() if (path := os.environ.get("PLATFORM_SOURCES")) else None
_TRACES = {
    "kubeforge": r"kubeforge(\.1|-ipam)|10-kubeforge|kube-network\.service|inet kubeforge-(network|policy)",
    "flannel": "flannel",
    # Only with Calico does cluster-dns listen on port 53, which kube-proxy's table protects.
    "calico": "cali|kube-proxy-dns",
}
#: These files name all plugins.
_COMMON_FILES = ("/etc/NetworkManager/conf.d/kubeforge-cni.conf", "/etc/kubeforge/firewall.py")
#: What the load and the verification create, and what a node has only once a pod has run there.
_INCIDENTAL_KEYS = (
    *(f"api ConfigMap {NAMESPACE}/*", "api *kubeforge-verify*", "* /run/cni-ipam-state*", "* /run/netns"),
    *("* /var/lib/cni", "* /var/lib/cni/results", "* /var/lib/kubelet/pods"),
    *("* /var/log/pods", "* /var/log/containers", "* /var/lib/kubelet/image_manager"),
)
#: The first pod creates the bridge. Calico mounts the BPF file system, which servers have from boot.
_INCIDENTAL_LINES = re.compile(r"\bcni0(?!-)|^/sys/fs/bpf$")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoadedCluster]:
    directory = tmp_path_factory.mktemp("plugins")
    images = (_SOURCES or directory) / "images"
    images.mkdir(exist_ok=True)
    registries = {"*": {"mirrors": [f"http://{PREFIX}.1:{_MIRROR_PORT}"], "fallback": False}}
    with (
        running(directory, registries=registries) as site,
        contextlib.closing(Mirror(images, f"{PREFIX}.1", _MIRROR_PORT, pulls=not _SOURCES)),
    ):
        yield site


@pytest.fixture(scope="module")
def flannel(tmp_path_factory: pytest.TempPathFactory) -> Object:
    """The settings that provide flannel's manifest and images."""
    directory = tmp_path_factory.mktemp("flannel")
    flannel_images.build(directory)
    return {
        "addons": [{"name": "flannel", "manifests": [str(directory / "kube-flannel.yml")]}],
        "images": {"archives": [str(directory / name) for name in ("flannel.tar", "plugin.tar")]},
    }


def _snapshot(site: LoadedCluster) -> snapshots.Snapshot:
    servers = types.SimpleNamespace(name=site.settings["name"], addresses=site.cluster.addresses)
    return {
        key: "\n".join(line for line in text.splitlines() if not _INCIDENTAL_LINES.search(line))
        for key, text in (snapshots.of_machines(servers) | snapshots.of_api(site.cluster)).items()
        if not any(fnmatch.fnmatchcase(key, pattern) for pattern in _INCIDENTAL_KEYS)
    }


def _traces(site: LoadedCluster, plugin: str) -> list[str]:
    pattern = re.compile(
        rf"\b(?:{_TRACES[plugin]})|network-migration|cni0-migration|lookup 4244", re.IGNORECASE
    )
    return [
        key
        for key, text in _snapshot(site).items()
        # The built-in objects, and so the API, mention kube-network with any plugin.
        if not key.endswith(_COMMON_FILES) and not (plugin == "kubeforge" and key.startswith("api "))
        if not (site.settings["network"]["plugin"] == "calico" and key.endswith("/opt/cni/bin/flannel"))
        if pattern.search(key) or pattern.search(text)
    ]


def _change(site: LoadedCluster, plugin: str, **settings: object) -> None:
    network = site.settings["network"]
    if plugin == "calico" and _SOURCES:
        settings["addons"] = [{"name": "calico", "manifests": [str(_SOURCES / "manifests/calico.yaml")]}]
    site.change(network=network | {"plugin": plugin}, **({"addons": None, "images": None} | settings))
    plan = " ".join(site.cluster.kubeforge("plan", expect=2, seconds=600).stdout.split())
    assert "network.plugin, step 4 of 4" in plan
    assert ("will allow all traffic" in plan) == (plugin == "flannel")
    assert FLAG in site.cluster.kubeforge("up", expect=4, seconds=600).stderr
    with site.undisturbed(enforces_policies="flannel" not in (plugin, network["plugin"])):
        site.up_killed_in_each_step(FLAG)
    eventually(
        lambda: _traces(site, network["plugin"]), lambda found: not found, seconds=120, what="no traces"
    )


@contextlib.contextmanager
def _round_trip(site: LoadedCluster, mode: str) -> Iterator[None]:
    site.change(network={"plugin": "kubeforge", "mode": mode})
    site.up()
    before = _snapshot(site)
    yield
    eventually(
        lambda: list(snapshots.differences(before, _snapshot(site), snapshots.KEPT_BY_UP)),
        lambda differences: not differences,
        seconds=120,
        what="the same cluster as before",
    )


def test_calico_and_back_with_policies_enforced(site: LoadedCluster) -> None:
    with _round_trip(site, "vxlan"):
        _change(site, "calico")
        _change(site, "kubeforge")


def test_going_back_in_the_middle_of_a_change(site: LoadedCluster, flannel: Object) -> None:
    with _round_trip(site, "routes"), site.undisturbed(enforces_policies=False):
        network = site.settings["network"]
        site.change(network=network | {"plugin": "flannel"}, **flannel)
        site.up_killed_at("w1: waiting for flannel to be ready", FLAG)
        site.change(network=network, addons=None, images=None)
        assert FLAG in site.cluster.kubeforge("up", expect=4, seconds=600).stderr
        site.up(FLAG)


@pytest.mark.parametrize(
    ("mode", "order"), [("vxlan", ("flannel", "calico")), ("routes", ("calico", "flannel"))]
)
def test_round_trip_through_flannel(
    site: LoadedCluster, flannel: Object, mode: str, order: tuple[str, ...]
) -> None:
    with _round_trip(site, mode):
        for plugin in (*order, "kubeforge"):
            _change(site, plugin, **(flannel if plugin == "flannel" else {}))
