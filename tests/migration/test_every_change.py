"""One cluster starts on upstream's older binaries, and ends with nothing but its data in common.

It gets Calico's images as test_network_plugin.py does, and upstream's binaries from
`tests/support/releases.py`.
"""

import contextlib
import os
from pathlib import Path

from tests.migration.loaded_cluster import FLAG, PREFIX, running
from tests.platform_stack.mirror import Mirror
from tests.support import releases

_MIRROR_PORT = 15000


def _binaries(directory: Path) -> dict[str, object]:
    return {"version": releases.upstream_version(directory), "path": str(directory), "components": ["all"]}


def test_version_implementation_addresses_and_plugin_change(tmp_path: Path) -> None:
    sources = Path(path).resolve() if (path := os.environ.get("PLATFORM_SOURCES")) else None
    images = (sources or tmp_path) / "images"
    images.mkdir(exist_ok=True)
    registries = {"*": {"mirrors": [f"http://{PREFIX}.1:{_MIRROR_PORT}"], "fallback": False}}
    addons = [{"name": "calico", "manifests": [str(sources / "manifests/calico.yaml")]}] if sources else None
    with (
        running(tmp_path, upstream=_binaries(releases.UPSTREAM_OLDER), registries=registries) as site,
        contextlib.closing(Mirror(images, f"{PREFIX}.1", _MIRROR_PORT, pulls=not sources)),
    ):
        for settings in (
            {"upstream": _binaries(releases.UPSTREAM)},
            {"upstream": None},
            {"api": {"vip": f"{PREFIX}.8"}, "pod_cidr": "172.20.0.0/16", "service_cidr": "172.21.0.0/20"},
            {"network": {"plugin": "calico"}, "addons": addons},
        ):
            site.change(**settings)
            with site.undisturbed():
                site.up("--yes", FLAG)
        assert site.server() == f"https://{PREFIX}.8:6443"
        for pod in site.pods().values():
            assert pod["status"]["podIP"].startswith("172.20.")
            assert "cni.projectcalico.org/podIP" in pod["metadata"]["annotations"]
        assert site.cluster.get("service", "kubernetes")["spec"]["clusterIP"] == "172.21.0.1"
