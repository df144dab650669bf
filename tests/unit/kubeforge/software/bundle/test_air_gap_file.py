"""The air gap file is verified and unpacked as a whole or not at all, whatever it contains."""

import hashlib
import io
import json
import os
import platform
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from kubeforge import __version__, errors, resources
from kubeforge.software.bundle import air_gap, air_gap_file, cache

_CONTENTS = {
    "version": __version__,
    "architectures": ["x86_64"],
    "admin_host": "plan9/amd64",
}
_ENTRY = f"cache/{cache.entry_name('downloads', 'key')}/{'long-' * 25}name"
_MEMBERS = {"contents.json": json.dumps(_CONTENTS).encode(), "installer/a.whl": b"wheel", _ENTRY: b"etcd"}


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache/kubeforge/air-gap"


def save(directory, members=_MEMBERS):
    files = {name: directory / f"member-{number}" for number, name in enumerate(members)}
    for name, path in files.items():
        path.write_bytes(members[name])
    checksum = air_gap_file.write(directory / "site.tar", files)
    assert checksum == cache.file_digest(directory / "site.tar")
    return directory / "site.tar"


def forge(path, members, listed=None):
    """Writes members of any name and type. The list of checksums has them all, unless it is given."""
    listed = listed or {name: data for name, data, _ in members}
    sums = "".join(f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in listed.items())
    with tarfile.open(path, "w", format=tarfile.GNU_FORMAT) as archive:
        for name, data, kind in [("SHA256SUMS", sums.encode(), tarfile.REGTYPE), *members]:
            member = tarfile.TarInfo(name)
            member.size, member.type, member.linkname, member.mode = len(data), kind, "..", 0o6777
            archive.addfile(member, io.BytesIO(data))
    return path


def regular(members):
    return [(name, data, tarfile.REGTYPE) for name, data in members.items()]


def unpacked(root):
    return [path.name for path in root.iterdir() if path.name != ".lock"]


def read_entry(store):
    directory = store.get_or_fetch("downloads", "key", pytest.fail, name="etcd")
    return next(directory.iterdir())


def test_saved_entries_are_returned_and_nothing_else_is_fetched(tmp_path, root):
    store = air_gap.open_file(save(tmp_path))
    assert read_entry(store).read_bytes() == b"etcd"
    with pytest.raises(air_gap.Missing, match=r"site\.tar lacks what this inventory needs:\nrunc 1\.4"):
        store.get_or_fetch("downloads", "other", pytest.fail, name="runc 1.4")
    assert not list(root.rglob("*.whl"))


def test_tar_and_sha256sum_read_the_file(tmp_path):
    script = f"mkdir out && cd out && tar -xf {save(tmp_path)} && sha256sum --quiet -c SHA256SUMS"
    result = subprocess.run(script, shell=True, cwd=tmp_path, capture_output=True, check=True)
    assert not result.stderr


def test_every_changed_byte_and_every_truncation_is_refused(tmp_path):
    data, path = save(tmp_path).read_bytes(), tmp_path / "damaged.tar"
    for position in range(0, len(data), 7):
        changed = data[:position] + bytes([data[position] ^ 0x41]) + data[position + 1 :]
        is_ignored = position % 512 == 155  # tar's filler after a header's checksum
        for damaged in (data[:position], *(() if is_ignored else [changed])):
            path.write_bytes(damaged)
            with path.open("rb") as file, pytest.raises(air_gap_file.Damaged):
                air_gap_file.Reader(path, file).verify(None)


@pytest.mark.parametrize("was_unpacked", [False, True])
@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda data: data.replace(b"etcd", b"ETCD"), f"{_ENTRY} has the wrong checksum"),
        (lambda data: data.replace(b"wheel", b"WHEEL"), "installer/a.whl has the wrong checksum"),
        (lambda data: data[: data.index(b"etcd") + 2], f"truncated within {_ENTRY}"),
    ],
)
def test_damage_is_named_and_leaves_the_cache_as_it_was(tmp_path, root, damage, reason, was_unpacked):
    path = save(tmp_path)
    if was_unpacked:
        air_gap.open_file(path)
    (tmp_path / "copy").write_bytes(damage(path.read_bytes()))
    (tmp_path / "copy").replace(path)
    with pytest.raises(air_gap_file.Damaged, match=reason):
        air_gap.open_file(path)
    assert len(unpacked(root)) == was_unpacked


_HOSTILE = {
    "parent": [("../../../../escaped", b"x", tarfile.REGTYPE)],
    "inner-parent": [("installer/../../../../../escaped", b"x", tarfile.REGTYPE)],
    "absolute": [("{directory}/escaped", b"x", tarfile.REGTYPE)],
    "symlink": [("link", b"", tarfile.SYMTYPE), ("link/escaped", b"x", tarfile.REGTYPE)],
    "hard-link": [("link", b"", tarfile.LNKTYPE)],
    "device": [("disk", b"", tarfile.BLKTYPE)],
    "fifo": [("fifo", b"", tarfile.FIFOTYPE)],
    "sparse": [("huge", b"", tarfile.GNUTYPE_SPARSE)],
    "twice": [("installer/a.whl", b"wheel", tarfile.REGTYPE)],
    "file-as-directory": [("contents.json/escaped", b"x", tarfile.REGTYPE)],
    "escape-sequence": [("\x1b[2J", b"x", tarfile.REGTYPE)],
}


def hostile_file(directory, case):
    extra = [(name.format(directory=directory), data, kind) for name, data, kind in _HOSTILE[case]]
    return forge(directory / "site.tar", [*regular(_MEMBERS), *extra])


@pytest.mark.parametrize("case", _HOSTILE)
def test_hostile_member_is_refused_and_written_nowhere(tmp_path, root, case):
    with pytest.raises(air_gap_file.Damaged):
        air_gap.open_file(hostile_file(tmp_path, case))
    assert not unpacked(root) and not list(tmp_path.rglob("escaped"))


def test_unlisted_and_missing_members_are_named(tmp_path, root):
    with pytest.raises(air_gap_file.Damaged, match="'extra' is not listed"):
        air_gap.open_file(forge(tmp_path / "a.tar", regular(_MEMBERS | {"extra": b""}), _MEMBERS))
    with pytest.raises(air_gap_file.Damaged, match=f"it lacks {_ENTRY}"):
        air_gap.open_file(forge(tmp_path / "b.tar", regular(_MEMBERS)[:2], _MEMBERS))


def test_unpacked_files_are_neither_setuid_nor_writable_by_others(tmp_path, root):
    store = air_gap.open_file(forge(tmp_path / "site.tar", regular(_MEMBERS)))
    assert read_entry(store).stat().st_mode & 0o7777 == 0o755


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"version": "9.0.0", "admin_host": None}, "saved by KubeForge 9.0.0"),
        ({"architectures": ["vax"]}, "invalid architectures"),
        ({"image_archives": {"a.tar": "../../../../../site.tar"}}, "it lacks"),
        ({"admin_host": 3}, "contents.json is invalid"),
    ],
)
def test_unusable_contents_are_refused(tmp_path, root, change, reason):
    path = save(tmp_path, _MEMBERS | {"contents.json": json.dumps(_CONTENTS | change).encode()})
    with pytest.raises(errors.BundleError, match=reason):
        air_gap.open_file(path)


def test_deeply_nested_contents_are_refused(tmp_path, root):
    path = save(tmp_path, _MEMBERS | {"contents.json": b'{"other":' + b"[" * 100_000})
    with pytest.raises(errors.BundleError, match="is invalid"):
        air_gap.open_file(path)


def test_interrupted_unpacking_leaves_nothing_and_a_killed_one_is_cleaned_up(tmp_path, root, monkeypatch):
    path = save(tmp_path)

    def interrupt(descriptor):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(os, "fsync", interrupt)
        air_gap.open_file(path)
    assert not unpacked(root)
    (root / ".unpacking/files").mkdir(parents=True)
    (root / ".unpacking/files/contents.json").write_text("half")
    assert read_entry(air_gap.open_file(path)).read_bytes() == b"etcd"
    assert len(unpacked(root)) == 1


@pytest.mark.parametrize("change", [Path.unlink, lambda path: path.write_text("other")])
def test_changed_cache_is_unpacked_again(tmp_path, root, change):
    path = save(tmp_path)
    change(read_entry(air_gap.open_file(path)))
    assert read_entry(air_gap.open_file(path)).read_bytes() == b"etcd"


def test_unchanged_file_is_verified_once(tmp_path, root, monkeypatch):
    path = save(tmp_path)
    air_gap.open_file(path)
    monkeypatch.setattr(air_gap_file.Reader, "verify", lambda *arguments: pytest.fail("verified again"))
    air_gap.open_file(path)


def test_only_long_unused_files_leave_the_cache(tmp_path, root):
    old, recent = (air_gap.open_file(save(tmp_path, _MEMBERS | {name: b""})) for name in ("old", "recent"))
    os.utime(old.files.parent, (0, 0))
    air_gap.open_file(save(tmp_path))
    assert (old.files.exists(), recent.files.exists()) == (False, True)


def run_install_script(directory, file, python=sys.executable):
    (directory / "tmp").mkdir()
    prefix = directory / "prefix"
    command = [resources.path("install.sh"), "--prefix", prefix, "--air-gap", file]
    environment = {"PATH": "/usr/bin:/bin", "PYTHON": python, "TMPDIR": str(directory / "tmp")}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 1 and "Traceback" not in result.stderr
    assert not [*prefix.glob("*/*"), *(directory / "tmp").iterdir(), *directory.rglob("escaped")]
    return result.stderr


@pytest.mark.parametrize("case", ["inner-parent", "absolute", "symlink", "twice"])
def test_install_script_writes_no_hostile_member(tmp_path, case):
    run_install_script(tmp_path, hostile_file(tmp_path, case))


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda data: data.replace(b"etcd", b"ETCD"), f"{_ENTRY}': it has the wrong checksum"),
        (lambda data: data[: data.index(b"etcd") + 2], f"{_ENTRY}': unexpected end of data"),
        (lambda data: b"text", "is damaged"),
        (lambda data: data, "is for plan9/amd64, and needs --admin-host"),
    ],
)
def test_install_script_refuses_an_unusable_file_before_any_change(tmp_path, damage, reason):
    path = save(tmp_path)
    path.write_bytes(damage(path.read_bytes()))
    assert reason in run_install_script(tmp_path, path)


@pytest.mark.skipif(sys.platform != "linux", reason="the file has a Python only for Linux")
@pytest.mark.parametrize(
    ("architecture", "reason"),
    [(platform.machine(), ".tar.gz': it has the wrong checksum"), ("vax", "has no Python for this computer")],
)
def test_install_script_checks_the_files_python_before_it_runs_it(tmp_path, architecture, reason):
    path = save(tmp_path, _MEMBERS | {f"installer/python-{architecture}.tar.gz": b"interpreter"})
    path.write_bytes(path.read_bytes().replace(b"interpreter", b"INTERPRETER"))
    assert reason in run_install_script(tmp_path, path, python="")
