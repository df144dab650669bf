"""`kubeforge images` as its user sees it, with a machine whose containerd is a script."""

import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kubeforge.change.step import Context
from kubeforge.cli import main
from kubeforge.commands import limited_runs
from kubeforge.images import archives, loading, pushed
from kubeforge.inventory import load
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer
from tests.support.steps import run_step
from tests.unit.kubeforge.images import made

_CTR = """#!/bin/sh
cd {folder}
case "$*" in
  *"images list") cat images ;;
  *"containers list") printf 'CONTAINER IMAGE RUNTIME\\n1 docker.io/shop/old:1 runc\\n' ;;
  *"content list --quiet") cat blobs ;;
  *"images import -")
    cat >sent.tar
    for blob in $(cat gone); do
      tar -tf sent.tar | grep -q "${{blob#sha256:}}" && continue
      echo "content digest $blob: not found" >&2
      exit 1
    done ;;
  *"images label"*) echo "$*" >>labels ;;
  *"content get"*) tar -xOf held.tar "blobs/$(echo "$5" | tr : /)" ;;
esac
"""
_ROW = "{name} application/vnd.oci.image.index.v1+json {digest} 2.0 MiB linux/amd64 -\n"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Path]:
    """A directory with a single-machine inventory."""
    ctr_script = tmp_path / "bin/ctr"
    ctr_script.parent.mkdir()
    ctr_script.write_text(_CTR.format(folder=tmp_path))
    ctr_script.chmod(0o755)
    made.write_oci_archive(
        tmp_path / "held.tar", {"io.containerd.image.name": "docker.io/shop/old:1"}, ("amd64",)
    )
    with archives.open_archive(tmp_path / "held.tar") as stored:
        digest = stored.images[0].descriptor["digest"]
    (tmp_path / "images").write_text("REF\n" + _ROW.format(name="docker.io/shop/old:1", digest=digest))
    (tmp_path / "blobs").touch()
    (tmp_path / "gone").touch()
    server = SshServer({"PATH": f"{ctr_script.parent}:/usr/bin:/bin"})
    (tmp_path / "inventory.yml").write_text(
        f"""
all:
  vars:
    kubeforge: {{name: shop, datastore: sqlite}}
    ansible_port: {server.port}
    ansible_password: secret
  children: {{control_plane: {{hosts: {{m1: {{ansible_host: 127.0.0.1}}}}}}}}
"""
    )
    try:
        yield tmp_path
    finally:
        server.close()


def run(site: Path, *arguments: str | Path) -> int:
    return main.run(["images", *map(str, arguments), "-i", str(site / "inventory.yml")])


def test_images_are_listed_pushed_and_saved(site: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(site, "list") == 0
    listing = capsys.readouterr().out
    assert listing.splitlines()[1].split() == ["docker.io/shop/old:1", "2.0", "MiB", "1", "m1"]
    assert listing.splitlines()[-1].split() == ["m1", "1", "2.0", "MiB", "0", "B"]

    archive = made.write_docker_archive(site / "new.tar", "shop/new")
    assert run(site, "push", archive, site / "held.tar", "--pin") == 0
    output = capsys.readouterr().out
    assert "for docker.io/shop/new:latest\n" in output and "cannot pin images" in output
    assert "imagePullPolicy" in output
    with archives.open_archive(site / "sent.tar") as pushed:
        assert pushed.images[0].name == "docker.io/shop/new:latest"
    assert "docker.io/shop/old:1 io.cri-containerd.pinned=pinned" in (site / "labels").read_text()

    assert run(site, "save", site / "saved.tar", "shop/old:1") == 0
    assert "saved.tar: 1 image, " in capsys.readouterr().out
    with (
        archives.open_archive(site / "saved.tar") as saved,
        archives.open_archive(site / "held.tar") as stored,
    ):
        assert saved.images[0].variants == stored.images[0].variants


def test_image_push_resends_layer_that_disappeared_from_node(
    site: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    base = made.digest(made.layer("base"))
    (site / "blobs").write_text(f"{base}\n")
    assert run(site, "push", made.write_docker_archive(site / "new.tar", "new:1")) == 0
    with tarfile.open(site / "sent.tar") as pushed:
        assert f"blobs/{base.replace(':', '/')}" not in pushed.getnames()
    (site / "gone").write_text(f"{base}\n")
    assert run(site, "push", site / "new.tar") == 0
    with tarfile.open(site / "sent.tar") as pushed:
        assert f"blobs/{base.replace(':', '/')}" in pushed.getnames()
    (site / "gone").write_text("sha256:another\n")
    capsys.readouterr()
    assert run(site, "push", site / "new.tar") == 4
    assert "m1: content digest sha256:another: not found" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "code", "told"),
    [
        (("push", "Nobody Knows"), 3, "is not a valid image name"),
        (("push", "inventory.yml"), 6, "is not an image archive"),
        (("push", "held.tar", "-m", "m2"), 3, "there is no machine 'm2'"),
        (("push", "arm.tar"), 6, "quay.io/x/arm:1 is for arm64, and m1 is amd64"),
        (("save", "saved.tar", "shop/none:1"), 4, "no node has docker.io/shop/none:1"),
        (("save", "none/saved.tar", "shop/old:1"), 3, "cannot be written"),
    ],
)
def test_images_command_failure_gives_one_line_error(
    site: Path,
    arguments: tuple[str, ...],
    code: int,
    told: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(site)
    made.write_oci_archive(site / "arm.tar", {"io.containerd.image.name": "quay.io/x/arm:1"}, ("arm64",))
    assert run(site, *arguments) == code
    assert told in capsys.readouterr().err
    assert not (site / "sent.tar").exists()


def send_at_up(site: Path) -> list[str]:
    """Run the stage of `up`, and return its notes."""
    inventory = load.load(site / "inventory.yml")
    notes: list[str] = []
    context = Context(
        now=None,
        scope=limited_runs.Scope(),
        state=states.ClusterState.for_inventory(inventory.path, "shop"),
        reporter=SimpleNamespace(step=print, note=notes.append),
    )
    (site / "sent.tar").unlink(missing_ok=True)
    (site / "labels").unlink(missing_ok=True)
    run_step("images", context, inventory)
    return notes


def test_pushed_image_reaches_a_node_that_lacks_it_until_it_is_forgotten(
    site: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    archive = made.write_docker_archive(site / "new.tar", "shop/new:1")
    assert run(site, "push", archive, "--pin") == 0
    archive.unlink()
    assert run(site, "list") == 0
    assert capsys.readouterr().out.splitlines()[-1].split() == ["docker.io/shop/new:1", "every", "node"]
    state = states.ClusterState.for_inventory(site / "inventory.yml", "shop")
    assert loading.missing_images(load.load(site / "inventory.yml"), state) == {
        "m1": ("docker.io/shop/new:1",)
    }
    assert send_at_up(site) == []
    with archives.open_archive(site / "sent.tar") as sent:
        assert sent.images[0].name == "docker.io/shop/new:1" and sent.images[0].variants
    assert "docker.io/shop/new:1" in (site / "labels").read_text()

    (site / "gone").write_text("sha256:another\n")
    assert send_at_up(site) == [
        "warning: pushed images were not sent to m1: content digest sha256:another: not found"
    ]
    assert (run(site, "forget"), run(site, "forget", "shop/other:1")) == (64, 3)
    assert run(site, "forget", "shop/new:1") == 0
    assert send_at_up(site) == [] and not (site / "sent.tar").exists()


def test_push_without_a_copy_drops_the_earlier_one(site: Path) -> None:
    archive = made.write_docker_archive(site / "new.tar", "shop/new:1")
    assert run(site, "push", archive) == run(site, "push", archive, "--no-keep") == 0
    assert send_at_up(site) == [] and not (site / "sent.tar").exists()


def test_push_to_one_node_without_a_copy_keeps_that_of_the_others(
    site: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    archive = made.write_docker_archive(site / "new.tar", "shop/new:1")
    assert run(site, "push", archive) == run(site, "push", archive, "--no-keep", "-m", "m1") == 0
    store = pushed.Store(states.ClusterState.for_inventory(site / "inventory.yml", "shop"))
    assert [len(pushed.select(store, name, "", ()).entries) for name in ("m1", "m2")] == [0, 1]
    assert run(site, "list") == 0
    assert capsys.readouterr().out.rstrip().endswith("every node except m1")


def test_damaged_index_of_pushed_images_does_not_stop_up(site: Path) -> None:
    assert run(site, "push", made.write_docker_archive(site / "new.tar", "shop/new:1")) == 0
    (site / ".kubeforge/shop/pushed-images.json").write_text("[")
    (note,) = send_at_up(site)
    assert "is damaged" in note and "delete it, and push the images again" in note


@pytest.mark.parametrize("can_pin", [True, False])
def test_list_says_pinned_only_if_the_running_containerd_can_pin(
    site: Path, capsys: pytest.CaptureFixture[str], can_pin: bool
) -> None:
    images = site / "images"
    images.write_text(images.read_text().replace(" -\n", " io.cri-containerd.pinned=pinned\n"))
    # The one on the PATH is the distribution's. The unit runs another, for which `sleep` stands in.
    running = site / "containerd"
    running.write_bytes(Path("/bin/sleep").read_bytes() + b"io.cri-containerd.pinned" * can_pin)
    running.chmod(0o755)
    with subprocess.Popen(["sleep", "600"], executable=running) as process:
        try:
            for name, text in (("systemctl", f"echo {process.pid}"), ("containerd", "")):
                (site / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
                (site / "bin" / name).chmod(0o755)
            assert run(site, "list") == 0
        finally:
            process.kill()
    assert ("(pinned)" in capsys.readouterr().out) == can_pin
