"""`kubeforge images` with a runtime that only the CRI reaches: a real containerd at another socket."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge.cli import main
from kubeforge.images import cri
from tests.support.ssh_server import SshServer
from tests.support.waiting import eventually
from tests.unit.kubeforge.images import made

_CONFIGURATION = """version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "{0}/opt"
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = "{0}/cni"
[plugins."io.containerd.nri.v1.nri"]
disable = true
"""


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(cri, "PYTHON", sys.executable)
    server = SshServer({"PATH": f"{tmp_path}/bin:/usr/bin:/bin"})
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/ctr").symlink_to("/bin/false")  # This computer's containerd stays out of it.
    settings = {
        "name": "shop",
        "container_runtime": {"endpoint": f"unix://{tmp_path}/cri.sock"},
        "images": {"test": "registry.example/busybox:1", "pause": "registry.example/pause:1"},
    }
    variables = {"kubeforge": settings, "ansible_port": server.port, "ansible_password": "secret"}
    groups = {"control_plane": {"hosts": {"m1": {"ansible_host": "127.0.0.1"}}}}
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": {"vars": variables, "children": groups}}))
    try:
        yield tmp_path
    finally:
        server.close()


def run(site: Path, *arguments: str | Path) -> int:
    return main.run(["images", *map(str, arguments), "-i", str(site / "inventory.yml")])


def test_images_are_listed_through_the_cri(site: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(site, "list") != 0
    assert "cannot be listed" in " ".join("".join(capsys.readouterr()).split())
    (site / "config.toml").write_text(_CONFIGURATION.format(site))
    archive = made.write_docker_archive(site / "app.tar", "shop/app:1")
    options = (f"--config={site}/config.toml", f"--root={site}/root", f"--state={site}/run")
    address = f"--address={site}/cri.sock"
    process = subprocess.Popen(["containerd", *options, address], stderr=subprocess.DEVNULL)
    try:
        load = ["ctr", address, "--namespace=k8s.io", "images", "import", "--no-unpack", str(archive)]
        eventually(lambda: subprocess.run(load, capture_output=True).returncode == 0, "the import")
        eventually(
            lambda: run(site, "list") == 0 and "docker.io/shop/app:1" in capsys.readouterr().out,
            "the image is listed",
        )
    finally:
        process.terminate()
        process.wait(60)


@pytest.mark.parametrize("command", ["push", "save"])
def test_push_and_save_are_refused(site: Path, capsys: pytest.CaptureFixture[str], command: str) -> None:
    assert run(site, command, site / "app.tar", "shop/app:1") != 0
    output = " ".join("".join(capsys.readouterr()).split())
    assert f"images {command} works only with containerd" in output and "registry" in output
