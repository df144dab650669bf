"""KubeForge brings up a cluster when it is installed from its wheel or from a git URL.

The other end-to-end tests run it from the source tree, where a file that the wheel lacks goes unnoticed.
The git URL installs the last commit, so it does not include uncommitted changes.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from kubeforge import __version__
from tests.e2e.cluster import (
    REPOSITORY,
    Cluster,
    container,
    copy_inventory,
    free_network_prefix,
    pod,
    run,
    service,
    web_deployment,
)


class InstalledCluster(Cluster):
    """A cluster that is managed by the `kubeforge` command at `program`."""

    program: Path

    def kubeforge(
        self, verb: str, *options: str, seconds: float = 120, expect: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        command = (self.program, verb, "-i", self.inventory, *options)
        return run(*command, seconds=seconds, expect=expect, environment={"COLUMNS": "200"})


def build_wheel(directory: Path) -> Path:
    uv = Path(sys.executable).with_name("uv")
    run(uv, "build", "--wheel", "--python", sys.executable, "--out-dir", directory, REPOSITORY, seconds=300)
    (wheel,) = directory.glob("*.whl")
    return wheel


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_installed_package_brings_up_a_single_node_cluster(
    source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Neither the source tree nor a bundle that it has built may stand in for the installed files.
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONPATH", raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    requirement = build_wheel(tmp_path / "dist") if source == "wheel" else f"git+{REPOSITORY.as_uri()}"
    programs = tmp_path / "venv/bin"
    run(sys.executable, "-m", "venv", programs.parent, seconds=300)
    run(programs / "pip", "install", "--quiet", requirement, seconds=900)
    assert run(programs / "kubeforge", "version").stdout.startswith(f"kubeforge {__version__} ")

    name = f"e2e-{source}"
    inventory = copy_inventory("single.yml", name=name, network=f"{free_network_prefix()}.0/24")
    cluster = InstalledCluster(tmp_path, name, inventory)
    cluster.program = programs / "kubeforge"
    try:
        assert f"Cluster {name} is up" in cluster.up()
        cluster.apply(web_deployment("web", 1), service("web"), namespace="default")
        cluster.wait("deployment/web", condition="condition=Available", namespace="default")
        probe = container("nettool", "probe", "web=http://web/")
        cluster.apply(pod("client", probe, restartPolicy="Never"), namespace="default")
        cluster.wait("pod/client", condition="jsonpath={.status.phase}=Succeeded", namespace="default")
        assert cluster.kubectl("logs", "client").startswith("OK web: web-")
    finally:
        cluster.down()
