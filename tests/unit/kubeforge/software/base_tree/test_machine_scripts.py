"""The scripts that link and remove trees, with Debian's shell and with that of most other distributions."""

import mmap
import shutil
import subprocess

import pytest

from kubeforge.software.base_tree import machines
from kubeforge.ssh.shell import render

pytestmark = pytest.mark.parametrize("shell", [("dash",), ("bash", "--posix")], ids=["dash", "bash"])
OLD, NEW = "0123456789ab", "ba9876543210"


@pytest.fixture
def run(tmp_path, shell):
    """Runs a script for the tree NEW, on a machine whose /opt/kubeforge is a link to another disk."""
    for name in (OLD, NEW):
        (tmp_path / "disk/base" / name / "bin").mkdir(parents=True)
        (tmp_path / "disk/base" / name / "complete").write_text("x")
    (top := tmp_path / "kubeforge").symlink_to("disk")
    (tmp_path / "host").mkdir()
    variables = (
        f"root={top}/base tree={top}/base/{NEW} link={top}/bin units={top} host_path={tmp_path}/host\n"
    )
    return lambda script: subprocess.run([*shell, "-c", variables + render(script)], check=True)


@pytest.mark.parametrize(("rejected", "is_bundled"), [("nothing", False), ("-j", True), ("list", True)])
def test_machines_own_nft_is_used_only_if_it_can_list_in_json(tmp_path, run, rejected, is_bundled):
    program = tmp_path / "host/nft"
    program.write_text(
        f'#!/bin/sh\ncase " $* " in *" {rejected} "*) exit 1; esac; echo "nftables v1.0.9 (x)"\n'
    )
    program.chmod(0o755)
    run(machines._LINK)
    assert (tmp_path / "kubeforge/bin/nft").is_symlink() is is_bundled


def test_tree_is_removed_only_after_its_last_process(tmp_path, run):
    old = tmp_path / "disk/base" / OLD
    shutil.copy(old / "complete", old / "library")
    with (old / "library").open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ):
        run(machines._PRUNE)
        assert old.exists()
    run(machines._PRUNE)
    assert [path.name for path in old.parent.iterdir()] == [NEW]
