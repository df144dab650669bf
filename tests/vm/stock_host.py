"""Prepares a VM with Debian 12's own kernel as an admin host that has a clone of this repository.

Three steps would take an hour under emulation, so they run on this computer and leave their results in the
VM's caches: `make venv`, building the bundle, and building the machine image.
"""

import os
import shutil
import subprocess
from pathlib import Path

from kubeforge.providers.local import image
from kubeforge.software import apt_sources
from tests.e2e.cluster import REPOSITORY, kubectl_path, run
from tests.vm import qemu
from tests.vm.machine import SLOW

RELEASE = "bookworm"
CLONE = "/root/kubeforge"
INVENTORY = "inventories/single.yml"
_PACKAGES = ("linux-image-amd64", "git", "make", "python3-venv", "firewalld")
_CERTIFICATES = "etc/ssl/certs/ca-certificates.crt"
_WARM_UP = f"""
mount -t proc proc proc; mount --bind /dev dev
chroot . sh -ec '
  cd {CLONE}
  UV_NO_CACHE=1 make venv
  .venv/bin/python -c "$0"
  .venv/bin/python -m compileall -q kubeforge control_plane playbooks .venv/lib/*/site-packages/ansible
' "$0"
"""
#: `up --until prepare` would also install podman, which the first `make up` in the VM has to do.
_FILL_CACHE = f"""
import pathlib, tempfile
from kubeforge.inventory import load
from kubeforge.commands import admin_host
from kubeforge.state import local
with tempfile.TemporaryDirectory() as directory:
    state = local.ClusterState(pathlib.Path(directory))
    admin_host.fill_cache(load.load(pathlib.Path("{INVENTORY}")), state, print)
"""


def prepare(tree: Path) -> None:
    qemu.copy_installation(RELEASE, "amd64", _PACKAGES, tree)
    for name in run("git", "-C", REPOSITORY, "ls-files", "-z").stdout.rstrip("\0").split("\0"):
        target = tree / CLONE.lstrip("/") / name
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(REPOSITORY / name, target, follow_symlinks=False)
    shutil.copy(kubectl_path(), tree / "usr/local/bin/kubectl")
    shutil.copy(f"/{_CERTIFICATES}", tree / _CERTIFICATES)
    (tree / "etc/binfmt.d/example.conf").write_text(":example:E::example::/bin/cat:\n")
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "XDG_"))
    }
    environment |= {"HOME": "/root", "TMPDIR": "/tmp", "PATH": "/usr/sbin:/usr/bin", "MAKEFLAGS": ""}
    subprocess.run(
        ["unshare", "--mount", "sh", "-ec", _WARM_UP, _FILL_CACHE], cwd=tree, env=environment, check=True
    )
    _use_mirror_lists(tree)
    _add_machine_image(tree)


def _use_mirror_lists(tree: Path) -> None:
    """Names the package mirror as Debian's cloud images do."""
    (tree / "etc/apt/mirrors").mkdir()
    lines = []
    for source in apt_sources.release_sources(RELEASE):
        (tree / f"etc/apt/mirrors/{source.suite}.list").write_text(f"{source.uri}\n")
        lines.append(f"deb mirror+file:///etc/apt/mirrors/{source.suite}.list {source.suite} main\n")
    (tree / "etc/apt/sources.list").write_text("".join(lines))


def _add_machine_image(tree: Path) -> None:
    name = image.ensure_image(image.image_spec("full", RELEASE), print, tree.with_name("image.log"))
    assert image.image_spec("full", RELEASE, root=tree).name == name
    storage, archive = tree / "var/lib/containers/storage", tree.with_name("image.tar")
    run("podman", "save", "--output", archive, name, seconds=SLOW)
    storage_options = (
        f"--root={storage}",
        "--runroot=/run/kubeforge-test-host",
        "--tmpdir=/run/kubeforge-test-host",
    )
    run(
        "unshare",
        "--mount",
        "podman",
        *storage_options,
        "--storage-driver=overlay",
        "load",
        "--input",
        archive,
        seconds=SLOW,
    )
    # This database holds the paths above. The VM's podman creates its own.
    shutil.rmtree(storage / "libpod", ignore_errors=True)
    (storage / "db.sql").unlink(missing_ok=True)
    shutil.rmtree("/run/kubeforge-test-host")
    archive.unlink()
