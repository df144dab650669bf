"""Release archives, the order of an etcd upgrade, and switching to upstream's binaries."""

import bz2
import hashlib
import platform
import shutil
import tarfile
from pathlib import Path

import pytest
import yaml

from kubeforge import errors
from kubeforge.config import software
from kubeforge.inventory import load
from kubeforge.inventory import upstream as selection
from kubeforge.rollout import config_rollout, etcd
from kubeforge.software import downgrades, installed, packages, switching
from kubeforge.software import selection as stage
from kubeforge.state.local import ClusterState
from tests.support import releases

RELEASE = software.Release("etcd", "3.6.14", releases.ARCH)
FILE = RELEASE.url.rpartition("/")[2]


@pytest.fixture
def inventory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def build(**settings):
        groups = {
            "control_plane": {"hosts": {f"cp{n}": {"ansible_host": f"192.0.2.1{n}"} for n in (1, 2, 3)}},
            "workers": {"hosts": {"w1": {"ansible_host": "192.0.2.21"}}},
        }
        content = {"vars": {"kubeforge": {"api": {"vip": "192.0.2.9"}, **settings}}, "children": groups}
        (tmp_path / "inventory.yml").write_text(yaml.safe_dump({"all": content}))
        return load.load(tmp_path / "inventory.yml")

    return build


def write_release_archive(path, names=("etcd", "etcdctl")):
    path.parent.mkdir(parents=True, exist_ok=True)
    with tarfile.open(path, "w:gz", dereference=True) as tar:
        tar.add(__file__, "release/etcd.md")
        for name in names:
            tar.add("/bin/true", f"../release/{name}")
    return {RELEASE.checksum_key: f"SHA512:{hashlib.sha512(path.read_bytes()).hexdigest().upper()}"}


def etcd_package(inventory, version="3.6.14", **settings):
    return stage.fetch_package(inventory(software=settings), "etcd", version, platform.machine(), str)


@pytest.mark.parametrize("path", [FILE, RELEASE.url.removeprefix("https://")])
def test_release_is_downloaded_once_and_only_executables_are_kept(inventory, tmp_path, path):
    checksums = write_release_archive(tmp_path / "mirror" / path)
    with releases.serve_directory(tmp_path / "mirror") as url:
        package = etcd_package(inventory, mirror=url, checksums=checksums)
    assert etcd_package(inventory, mirror=url, checksums=checksums) == package
    with tarfile.open(package.archive) as tar:
        assert tar.getnames() == ["etcd", "etcdctl"]
    assert installed.parse([f"program=etcd {package.directory}/etcd"])["etcd"].version == "3.6.14"


def test_restic_is_unpacked_from_its_compressed_executable_for_volume_backups_only(inventory, tmp_path):
    release, content = software.Release("restic", "0.18.1", releases.ARCH), Path("/bin/true").read_bytes()
    (tmp_path / release.url.rpartition("/")[2]).write_bytes(packed := bz2.compress(content))
    checksums = {release.checksum_key: hashlib.sha256(packed).hexdigest()}
    settings = {"source": "upstream", "mirror": ".", "checksums": checksums}
    cluster = inventory(software=settings, backup={"schedule": "1d", "volumes": True})
    assert stage.package_versions(cluster)["w1"]["restic"] == release.version
    default = inventory(software={}, backup={"schedule": "1d", "volumes": True})
    assert stage.package_versions(default)["w1"] == {"restic": "0.18.0"}
    assert "restic" not in stage.package_versions(inventory(software=settings))["w1"]
    package = stage.fetch_package(cluster, "restic", release.version, platform.machine(), str)
    with tarfile.open(package.archive) as tar:
        assert tar.extractfile("restic").read() == content


def test_download_errors_are_reported_and_nothing_is_cached(inventory, tmp_path, monkeypatch):
    with pytest.raises(errors.BundleError, match=f"{FILE}: No such file"):
        etcd_package(inventory, mirror="files")
    checksums = write_release_archive(tmp_path / "files" / FILE, ["etcd"])
    with pytest.raises(errors.BundleError, match="has the checksum"):
        etcd_package(inventory, mirror="files")
    with pytest.raises(errors.BundleError, match="has no checksum"):
        etcd_package(inventory, "3.6.99", mirror="files")
    with monkeypatch.context() as patch, pytest.raises(errors.BundleError, match="larger than"):
        patch.setattr("kubeforge.software.bundle.verified_downloads.LIMIT", 100)
        etcd_package(inventory, mirror="files", checksums=checksums)
    assert not list((tmp_path / "cache/kubeforge/downloads").iterdir())
    with pytest.raises(errors.BundleError, match="executable etcdctl"):
        etcd_package(inventory, mirror="files", checksums=checksums)


def test_upstream_binary_comes_from_server_archive_or_path(inventory, tmp_path):
    (checksum,) = write_release_archive(
        tmp_path / f"kubernetes-server-linux-{releases.ARCH}.tar.gz", ["kubelet", "kubeadm"]
    ).values()
    shutil.copy("/bin/true", tmp_path / "kubelet")
    by_path = inventory(upstream={"path": "."})
    pinned = inventory(
        software={"mirror": ".", "checksums": {f"kubernetes-1.37.0-{releases.ARCH}": checksum}}
    )
    first, second = (
        stage.fetch_package(variant, "kubelet", "1.37.0", platform.machine(), str)
        for variant in (by_path, pinned)
    )
    assert Path(first.archive).read_bytes() == Path(second.archive).read_bytes()
    (other_arch,) = software.ARCHITECTURES.keys() - {platform.machine()}
    with pytest.raises(errors.BundleError, match="has no linux/"):
        stage.fetch_package(by_path, "kubelet", "1.37.0", other_arch, str)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"software": {"versions": {"etcd": "3.6.1"}}}, "set source: upstream"),
        ({"software": {"source": "upstream", "versions": {"etcd": 3.6}}}, "a full version"),
        ({"software": {"source": "upstream", "versions": {"etcd": "3.8.0"}}}, "supports etcd"),
        ({"software": {"checksums": {"etcd": "a" * 64}}}, "write the key like"),
        ({"software": {"mirror": "https://me:secret@mirror.example"}}, "without credentials"),
        ({"upstream": {"components": ["kubelet"]}}, "set the Kubernetes version"),
        ({"upstream": {"components": ["kublet"]}}, "kubelet"),
        ({"upstream": {"version": "1.32.9"}}, "too old"),
        ({"upstream": {"machines": {"cp4": ["all"]}}}, "no such machine"),
        ({"upstream": {"machines": {"w1": ["kube-scheduler"]}}}, "does not run kube-scheduler"),
    ],
)
def test_invalid_software_settings_are_reported(inventory, settings, message):
    with pytest.raises(errors.ConfigError, match=message):
        inventory(**settings)


@pytest.mark.parametrize(
    ("a", "b", "steps"),
    [
        ("3.3.25", "3.3.25", ["3.4 ab", "3.5 ab", "3.6 ab"]),
        ("3.5.33", "3.4.23", ["3.5 ab", "3.6 ab"]),
        ("3.5.16", "3.5.16", ["3.5 ab", "3.6 ab"]),
        ("3.6.14", "3.5.33", ["3.5 b", "3.6 ab"]),
        ("3.6.1", "3.6.14", []),
    ],
)
def test_etcd_upgrade_path_skips_no_minor_version_and_never_downgrades(a, b, steps):
    path = etcd.etcd_upgrade_path({"a": a, "b": b}, "3.6.14")
    assert [f"{version[:3]} {''.join(names)}" for version, names in path.items()] == steps


@pytest.mark.parametrize(
    ("source", "program", "refused"),
    [
        ("distribution", installed.Program("3.4.23"), False),
        ("distribution", installed.Program("3.6.14", True), True),
        ("upstream", installed.Program("3.6.20", True), False),
        ("upstream", installed.Program("3.7.0"), True),
    ],
)
def test_etcd_downgrade_is_rejected(source, program, refused):
    assert (
        any(downgrades.downgrade_errors(software.SoftwareSettings(source=source), "etcd", program)) == refused
    )


@pytest.mark.parametrize(
    ("program", "stays"),
    [
        (installed.Program("1.7.27"), False),
        (installed.Program("2.3.99"), True),
        (installed.Program("2.99.0"), True),
        (installed.Program("2.3.99", from_archive=True), False),
    ],
)
def test_machine_keeps_a_newer_containerd_of_its_own(inventory, tmp_path, monkeypatch, program, stays):
    monkeypatch.setattr(
        stage,
        "fetch_package",
        lambda _, name, version, arch, progress: packages.installed_package(name, version, "/opt"),
    )
    cluster, state = inventory(software={"source": "upstream"}), ClusterState(tmp_path / "state")
    assert not any(downgrades.downgrade_errors(cluster.settings.software, "containerd", program))
    architectures = {machine.name: "x86_64" for machine in cluster.machines}
    stage.run(cluster, architectures, state, str, programs={"w1": {"containerd": program}})
    chosen = stage.read(state)
    assert (chosen["w1"]["containerd"].version == program.version, "runc" in chosen["w1"]) == (
        stays,
        not stays,
    )
    assert chosen["cp1"]["containerd"].version == software.Versions().containerd


def plan_switch_for(cluster, running=""):
    programs = {
        machine.name: dict.fromkeys(
            selection.components_on_machine(cluster, machine), installed.Program(running)
        )
        for machine in cluster.cluster
    }
    return switching.plan_switch(cluster, programs, portable_containers=True)


def test_upstream_switch_needs_confirmation_only_for_feature_loss_or_skew(inventory):
    assert not plan_switch_for(inventory(upstream={"version": "1.34.3", "components": ["kubelet"]})).risks
    (risk,) = plan_switch_for(
        inventory(upstream={"version": "1.37.0", "machines": {"cp1": ["kube-apiserver"]}})
    ).risks
    assert "user tokens" in risk
    all_upstream = inventory(upstream={"version": "1.34.3", "components": ["all"]})
    assert "API servers 1.34 and 1.37" in plan_switch_for(all_upstream).risks[0]
    assert plan_switch_for(all_upstream, "1.34.3") == switching.Switch()


def test_workers_switch_binaries_first_on_downgrade_and_last_on_upgrade(inventory):
    older, builtin = inventory(upstream={"version": "1.34.3", "components": ["all"]}), inventory()
    assert config_rollout.plan_waves(older, ["cp1", "w1"], plan_switch_for(older))[0].machines == ("w1",)
    assert config_rollout.plan_waves(builtin, ["cp1", "w1"], plan_switch_for(builtin, "1.34.3"))[
        0
    ].machines == ("cp1",)
