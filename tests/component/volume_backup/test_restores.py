"""A volume comes back wherever it has fitted, and one node's trouble is not that of the others."""

import contextlib
import ctypes
import errno
import json
import os
import platform
import shutil
import struct
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path

import pytest

from control_plane.api import resources
from control_plane.node.kubelet.volumes import mounts
from kubeforge.state import journal
from kubeforge.volumes import agents, preview
from tests.component.node_storage import storage_node
from tests.component.volume_backup.backup_site import Killed, Site, Volumes
from tests.support import waiting

pytestmark = pytest.mark.tier3
MIB = 1 << 20


@contextlib.contextmanager
def small_disk(site: Site, size: int) -> Iterator[None]:
    mounts.mount_tmpfs(disk := str(site.nodes["n2"].volumes), size)
    try:
        yield
    finally:
        mounts.unmount(disk)


def test_sparse_file_and_hard_links_fit_where_they_did_and_stay_sparse(
    site: Site, volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume, local = site.create_volume(), site.agents()
    (site.path(volume) / "shared").write_bytes(os.urandom(3 * MIB))
    for number in range(19):
        os.link(site.path(volume) / "shared", site.path(volume) / f"link-{number}")

    def write(text: bytes) -> None:
        with open(site.path(volume) / "image", "wb") as file:
            file.seek(60 * MIB)
            file.write(text)

    write(b"first")
    local.before = lambda node, request: write(b"changed") if '"Hold"' in request else None
    with small_disk(site, 64 * MIB):
        site.run(site.plan_move(volume, "n2"), local)
        site.back_up(volume, "n2")
        volumes(f"restore {volume} --yes")
        image = site.path(volume, "n2") / "image"
        assert image.read_bytes().lstrip(b"\0") == b"changed" and image.stat().st_blocks * 512 < 2 * MIB


@pytest.mark.parametrize("case", ["whole", "killed", "damaged"])
def test_files_that_fill_half_of_the_disk_are_replaced_only_with_consent_and_a_whole_copy(
    site: Site, volumes: Volumes, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    with small_disk(site, 16 * MIB):
        volume = site.create_volume("n2", row="copied")
        (site.path(volume, "n2") / "table").write_bytes(content := os.urandom(10 * MIB))
        site.back_up(volume, "n2")
        (row := site.path(volume, "n2") / "row").write_text("later")
        assert "add --allow-data-loss" in volumes(
            f"restore {volume} --yes --force --allow-downtime", expect=7
        )
        command = f"restore {volume} --yes --allow-data-loss"
        assert "data lost   the present files on n2" in volumes(f"{command} --dry-run")
        assert row.read_text() == "later"
        if case == "damaged":
            pack = max(Path(site.target, "volumes", volume).glob("data/*/*"), key=os.path.getsize)
            pack.write_bytes(bytes(pack.stat().st_size))
            assert "no volume was changed" in volumes(command, expect=7)
        elif case == "killed":
            with monkeypatch.context() as killing, pytest.raises(Killed):
                killing.setattr(agents.Agents, "run_script", site.killed_at("replace").run_script)
                volumes(command)
            assert "Restored PVC" in volumes("resume")
        else:
            volumes(command)
        assert row.read_text() == ("later" if case == "damaged" else "copied")
        assert (row.parent / "table").read_bytes() == content
        assert site.nodes["n2"].names() == {volume} and not journal.read(site.state)


def test_files_that_reach_into_the_reserve_can_be_replaced(
    site: Site, volumes: Volumes, tmp_path: Path
) -> None:
    config = site.nodes["n2"].folder / "backup.json"
    settings, program = json.loads(config.read_text()), tmp_path / "restic"
    # The free space is checked only while restic runs.
    program.write_text(f'#!/bin/sh\n{settings["restic"]} "$@" && sleep 1\n')
    program.chmod(0o755)
    with small_disk(site, 16 * MIB):
        volume = site.create_volume("n2", row="copied")
        (site.path(volume, "n2") / "table").write_bytes(os.urandom(15 * MIB))
        site.back_up(volume, "n2")
        (row := site.path(volume, "n2") / "row").write_text("later")
        config.write_text(json.dumps(settings | {"restic": str(program)}))
        try:
            volumes(f"restore {volume} --yes --allow-data-loss")
        finally:
            config.write_text(json.dumps(settings))
        assert row.read_text() == "copied"


def forbid_removing_attributes() -> None:
    """SELinux refuses the removal of a label even if it is permissive. This filter is for one thread."""
    lremovexattr = {"x86_64": 198, "aarch64": 15}[platform.machine()]
    load, jump_if_equal, answer, fail, allow = 0x20, 0x15, 0x06, 0x50000 | errno.EACCES, 0x7FFF0000
    steps = [
        (load, 0, 0, 0),
        (jump_if_equal, 0, 1, lremovexattr),
        (answer, 0, 0, fail),
        (answer, 0, 0, allow),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    set_seccomp, filter_mode, program = 22, 2, struct.pack("HP", len(steps), ctypes.addressof(code))
    assert ctypes.CDLL(None).prctl(set_seccomp, filter_mode, program, 0, 0) == 0


def test_selinux_labels_belong_to_the_node(site: Site) -> None:
    volume, local, label = site.create_volume(file="text"), site.agents(), b"system_u:object_r:var_lib_t:s0\0"
    os.setxattr(site.path(volume) / "file", "security.selinux", b"system_u:object_r:other_t:s0:c1\0")

    def label_new_directory(node: str, request: str) -> None:
        if '"Stage"' in request:
            (staged := site.path(f"incoming-{volume}", "n2") / "data").mkdir(parents=True, exist_ok=True)
            os.setxattr(staged, "security.selinux", label)

    local.before = label_new_directory
    with futures.ThreadPoolExecutor(1, initializer=forbid_removing_attributes) as thread:
        thread.submit(site.run, site.plan_move(volume, "n2"), local).result()
    assert os.getxattr(site.path(volume, "n2"), "security.selinux") == label
    assert not os.listxattr(site.path(volume, "n2") / "file")


def test_recreated_pvc_is_offered_its_earlier_copies_until_it_has_one(site: Site, volumes: Volumes) -> None:
    old = site.create_volume(file="old")
    name, copy = site.claim_name(old), site.back_up(old)
    command = f"restore default/{name} --at {copy.id[:8]}"

    def plan() -> str:
        return "".join(line for line in preview.deleted_volumes(site.inventory, site.state) if name in line)

    assert not plan()
    site.api(lambda api: api.delete(resources.PERSISTENT_VOLUME_CLAIMS, name, "default"))
    assert waiting.eventually(plan).endswith(command) and "was deleted" in plan()
    new = site.api(lambda api: storage_node.create_pvc(api, name))
    waiting.eventually(lambda: storage_node.is_bound(site.pvc(name)), "a bound PVC")
    assert "was recreated without its data" in plan()
    assert command in " ".join(volumes(f"restore {name} --yes", expect=7).split())
    volumes(f"{command} --yes")
    assert (site.path(new) / "file").read_text() == "old" and not plan()


def test_unready_node_that_responds_is_told_to_move_its_volumes(site: Site, volumes: Volumes) -> None:
    volume = site.create_volume("n2", file="copied")
    site.back_up(volume, "n2")
    (site.path(volume, "n2") / "file").write_text("newer")
    with site.not_ready("n2"):
        assert "kubeforge volumes move --node n2" in volumes("restore --node n2 --dry-run", expect=7)
        volumes(f"move {volume} --yes")
    assert (site.path(volume) / "file").read_text() == "newer"


def test_node_without_its_volume_directory_stops_no_other(site: Site, volumes: Volumes) -> None:
    healthy, stranded = site.create_volume(file="copied"), site.create_volume("n2")
    site.back_up(healthy)
    site.back_up(stranded, "n2")
    shutil.rmtree(site.path(healthy))
    directory = site.nodes["n2"].volumes
    away = directory.rename(directory.with_name("away"))
    try:
        assert f"{directory} does not exist" in volumes(f"restore {stranded} {healthy} --yes", expect=7)
        assert f"{directory} does not exist" in volumes(f"move {stranded} --yes", expect=7)
        assert "except perhaps on n2" in volumes("resume")
    finally:
        away.rename(directory)
    assert (site.path(healthy) / "file").read_text() == "copied"
