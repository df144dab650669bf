"""Only what Debian has signed gets into a base tree, and each cluster locks its versions."""

import datetime
import hashlib
import io
import itertools
import lzma
import subprocess
import tarfile
from types import SimpleNamespace

import pysequoia
import pytest

from kubeforge import errors
from kubeforge.config import backups, schema, software
from kubeforge.software import selection as software_stage
from kubeforge.software.base_tree import build, debian_archive, debs
from kubeforge.software.base_tree import locks as base_tree
from kubeforge.software.bundle import air_gap, cache
from kubeforge.state import local as states
from tests.support.releases import serve_directory

DEBIAN, STRANGER = (pysequoia.Tsk.generate(f"{name} <{name}@example.com>") for name in ("debian", "stranger"))
AMD64_PROGRAM = b"\x7fELF".ljust(18, b"\0") + bytes([62])
NOW = datetime.datetime(2027, 1, 1, tzinfo=datetime.UTC)


def deb(files):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:xz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    members = {"debian-binary": b"2.0", "data.tar.xz": data.getvalue()}
    return b"!<arch>\n" + b"".join(
        f"{name:48}{len(content):<10}`\n".encode() + content + b"\n" * (len(content) % 2)
        for name, content in members.items()
    )


class Mirror:
    def __init__(self, directory, url):
        self.directory, self.url = directory, f"{url}/debian"
        software = SimpleNamespace(air_gap="", debian_mirror=self.url)
        self.inventory = SimpleNamespace(settings=SimpleNamespace(software=software))
        self.publish("trixie", {"haproxy": "3.0.11-1", "libssl3": "3.5.1-1", "adduser": "1"})
        self.publish("trixie-updates", {})
        self.publish("trixie-security", {"libssl3": "3.5.1-1+deb13u1"})

    def publish(self, suite, versions, key=DEBIAN, fields="", keyring=(DEBIAN, STRANGER)):
        root = self.directory / ("debian-security" if suite.endswith("security") else "debian")
        (root / f"dists/{suite}/main/binary-amd64").mkdir(parents=True, exist_ok=True)
        keys = b"".join(bytes(item.extract_certificate()) for item in keyring)
        index = ""
        for name, version in (versions | {"debian-archive-keyring": "1"}).items():
            content = deb(
                {"./usr/share/keyrings/debian-archive-keyring.pgp": keys, f"./{name}-{version}": b""}
                | ({"./usr/bin/restic": AMD64_PROGRAM} if name == "restic" else {})
            )
            (root / f"{name}_{version}.deb").write_bytes(content)
            index += f"Package: {name}\nVersion: {version}\nDepends: adduser, libssl3 (>= 3) | other\n"
            index += f"Filename: {name}_{version}.deb\nSHA256: {hashlib.sha256(content).hexdigest()}\n\n"
        packed = lzma.compress(index.encode())
        (root / f"dists/{suite}/main/binary-amd64/Packages.xz").write_bytes(packed)
        release = f"Codename: {suite}\n{fields}SHA256:\n"
        release += f" {hashlib.sha256(packed).hexdigest()} {len(packed)} main/binary-amd64/Packages.xz\n"
        signed = pysequoia.sign(key.signer(), release.encode(), mode=pysequoia.SignatureMode.CLEAR)
        (root / f"dists/{suite}/InRelease").write_bytes(signed)

    def archive(self):
        return debian_archive.Archive(self.url, cache.Cache(cache.default_root()))


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    monkeypatch.setattr(cache, "default_root", lambda: tmp_path / "cache")
    monkeypatch.setattr(debian_archive, "KEYS", (DEBIAN.extract_certificate().fingerprint,))
    monkeypatch.setattr(build, "PACKAGES", ("haproxy",))
    with serve_directory(tmp_path) as url:
        yield Mirror(tmp_path, url)


def test_newest_version_of_each_package_and_its_libraries_is_chosen(mirror):
    archive = mirror.archive()
    packages = archive.resolve(["haproxy"], "amd64")
    assert [(item.name, item.suite) for item in packages] == [
        ("haproxy", "trixie"),
        ("libssl3", "trixie-security"),
    ]
    with debs.open_files(archive.download(packages[1])) as files:
        assert "./libssl3-3.5.1-1+deb13u1" in files.getnames()


@pytest.mark.parametrize(
    ("suite", "changes", "message"),
    [
        ("trixie-security", {"key": STRANGER}, "does not have Debian's signature"),
        ("trixie", {"key": STRANGER, "keyring": [STRANGER]}, "does not have Debian's keys"),
        (
            "trixie-security",
            {"fields": "Valid-Until: Sat, 09 Jan 2021 22:59:44 UTC\n"},
            "expired on Sat, 09 Jan",
        ),
        ("trixie-security", {"fields": "Codename: trixie-updates\n"}, "belongs to the suite trixie-updates"),
        ("trixie", {}, "has no package haproxy for amd64"),
    ],
)
def test_release_that_debian_does_not_vouch_for_is_rejected(mirror, suite, changes, message):
    mirror.publish(suite, {}, **changes)
    with pytest.raises(errors.BundleError, match=message):
        mirror.archive().resolve(["haproxy"], "amd64")


@pytest.mark.parametrize(
    ("file", "message"),
    [
        ("haproxy_3.0.11-1.deb", "has the checksum"),
        ("dists/trixie-updates/main/binary-amd64/Packages.xz", "has the checksum"),
        ("dists/trixie-updates/InRelease", "does not have Debian's signature"),
        ("dists/trixie/InRelease", "is not listed in its InRelease file"),
    ],
)
def test_replaced_file_is_rejected_by_name(mirror, file, message):
    (mirror.directory / "debian" / file).write_text("<html>Please log in to this network</html>")
    archive = mirror.archive()
    with pytest.raises(errors.BundleError, match=message):
        [archive.download(package) for package in archive.resolve(["haproxy"], "amd64")]


def test_keys_that_a_mirror_has_stripped_of_their_subkeys_are_not_kept(mirror):
    whole = bytes(DEBIAN.extract_certificate())
    packets = itertools.takewhile(
        lambda packet: packet.tag != pysequoia.packet.Tag.PublicSubkey,
        pysequoia.packet.PacketPile.from_bytes(whole),
    )
    stripped = SimpleNamespace(extract_certificate=lambda: b"".join(map(bytes, packets)))
    mirror.publish("trixie", {}, keyring=[stripped])
    with pytest.raises(errors.BundleError, match="does not have Debian's signature"):
        mirror.archive().resolve(["haproxy"], "amd64")
    mirror.publish("trixie", {"haproxy": "3.0.11-1"})
    assert mirror.archive().resolve(["haproxy"], "amd64")


def test_cluster_keeps_its_lock_until_it_asks_for_updates(mirror, tmp_path):
    state = states.ClusterState(tmp_path / "state")

    def choose(**options):
        return base_tree.choose_locks(mirror.inventory, state, ["x86_64"], print, **options)

    def notes(hour):
        return list(base_tree.update_notes(mirror.inventory, state, NOW.replace(hour=hour)))

    first = choose()
    base_tree.write_locks(state, first)  # Another admin host has nothing else.
    assert notes(1) == []
    mirror.publish("trixie-security", {"libssl3": "3.5.4-1~deb13u1"})
    assert choose() == first and notes(1) == []
    assert "newer build (libssl3 3.5.4-1~deb13u1). Roll it out with: kubeforge up --packages" in notes(2)[0]
    assert choose(updates=True)["x86_64"].location != first["x86_64"].location

    mirror.publish("trixie-security", {})  # A mirror that lags behind.
    assert choose(updates=True) == first and notes(3) == []
    (tmp_path / "debian/dists/trixie/InRelease").unlink()
    assert choose() == first and "could not be checked for updates" in notes(4)[0]
    with pytest.raises(errors.BundleError, match="cannot download"):
        choose(updates=True)


def test_status_works_without_a_usable_cache(mirror, tmp_path):
    state = states.ClusterState(tmp_path / "state")
    base_tree.write_locks(state, {"x86_64": base_tree.Lock(architecture="x86_64", packages=())})
    (tmp_path / "cache").write_text("")
    [note] = base_tree.update_notes(mirror.inventory, state, NOW)
    assert "could not be checked for updates" in note


def test_names_that_differ_only_in_case_do_not_collide_on_macos(tmp_path):
    names = [f"./usr/lib/x86_64-linux-gnu/xtables/libxt_{name}.so" for name in ("MARK", "mark")]
    archive = SimpleNamespace(download=lambda _: deb(dict.fromkeys(names, b"")))
    build.unpack(archive, ["iptables"], tmp_path)
    unpacked = [f"./{path.relative_to(tmp_path)}" for path in tmp_path.rglob("*.so")]
    assert len({name.casefold() for name in unpacked}) == 2
    assert sorted(build._normalize(tarfile.TarInfo(name)).name for name in unpacked) == names


def test_links_in_a_package_lead_nowhere_else(tmp_path, monkeypatch):
    with tarfile.open(fileobj=(content := io.BytesIO()), mode="w") as files:
        for name in ("./usr/lib/a", "./usr/lib/a/b", "./usr/lib/a/b/c"):
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, ".."
            files.addfile(link)
        files.addfile(tarfile.TarInfo("./usr/lib/a/b/c/escaped"), io.BytesIO())
    monkeypatch.setattr(debs, "open_files", lambda data: tarfile.open(fileobj=io.BytesIO(data)))  # noqa: SIM115
    build.unpack(SimpleNamespace(download=lambda _: content.getvalue()), ["odd"], tmp_path / "root")
    assert [path.name for path in tmp_path.iterdir()] == ["root"]


def test_versions_are_ordered_as_by_dpkg():
    """The order was checked with `dpkg --compare-versions`."""
    versions = ["1.0~~", "1.0~rc1-1", "1.0", "1.0-1~deb13u1", "1.0-1", "1.0-1+b1", "1.0-1+deb13u2", "1.0-1.1"]
    versions += ["1.0-10", "1.0a-1", "1.0+dfsg-1", "1.0.1-1", "1.9-1", "1.10-1", "1:0.1-2-1"]
    for older, newer in itertools.combinations(versions, 2):
        assert debs.is_newer(newer, older) and not debs.is_newer(older, newer)
        assert subprocess.run(["dpkg", "--compare-versions", older, "lt", newer]).returncode == 0
    assert not debs.is_newer("0:1.00-0", "1.0")


def test_restic_comes_from_debian_once_and_is_saved_for_an_air_gap(mirror, tmp_path):
    mirror.publish("trixie", {"restic": "0.18.0-1", "libssl3": "3.5.1-1"})
    settings = schema.ClusterSettings(
        name="test",
        software=software.SoftwareSettings(debian_mirror=mirror.url),
        backup=backups.BackupSettings(schedule="1d", volumes=True),
    )
    inventory = SimpleNamespace(settings=settings, path=tmp_path / "inventory.yml")
    recording = air_gap.RecordingStore(cache.default_root(), tmp_path / "scratch")
    package = software_stage.fetch_package(inventory, "restic", "0.18.0", "x86_64", str, recording)
    with tarfile.open(package.archive) as archive:
        assert archive.extractfile("restic").read() == AMD64_PROGRAM
    assert [path.read_bytes() for path in recording.files.values()] == [AMD64_PROGRAM]
    mirror.publish("trixie", {}, key=STRANGER)
    assert software_stage.fetch_package(inventory, "restic", "0.18.0", "x86_64", str) == package
