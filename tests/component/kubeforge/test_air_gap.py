"""`kubeforge air-gap` with real Helm, a registry and a mirror, which are gone when the file is used.

Wheels need a package index, so tests/e2e/air_gap/test_air_gap.py covers them.
"""

import contextlib
import hashlib
import io
import json
import os
import shutil
import socket
import tarfile
import types
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.addons import sources
from kubeforge.air_gap import check, needs
from kubeforge.cli import main
from kubeforge.config import software
from kubeforge.images import loading as image_stage
from kubeforge.inventory import load
from kubeforge.software.base_tree import build, debian_archive
from kubeforge.software.base_tree import locks as base_tree
from kubeforge.software.bundle import (
    air_gap,
    air_gap_file,
    cache,
    cpython,
    installer,
    oci,
    python_dependencies,
)
from kubeforge.state import local as states
from tests.component.kubeforge.addon_site import program_directory
from tests.support import conda_channel, registry, releases

_PROGRAMS = {
    "etcd": ("etcd", "etcdctl"),
    "containerd": ("containerd", "containerd-shim-runc-v2", "ctr"),
    "runc": ("runc",),
    "cni_plugins": ("bridge", "host-local", "loopback", "portmap"),
    "kubectl": ("kubectl",),
    "crictl": ("crictl",),
}
_EARLIER_FILE = "SHA256SUMS and more"
_POD = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}}


def _pod(image, **fields):
    return json.dumps(_POD | {"spec": {"containers": [{"name": "c", "image": image, **fields}]}})


def _archive(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


class Site:
    """An inventory's directory, first with a network and then without."""

    def __init__(self, directory, monkeypatch, capsys, images):
        self.directory, self.file, self.images = directory, directory / "site.tar", images
        self._monkeypatch, self._capsys = monkeypatch, capsys
        self.settings = {
            "software": {
                "source": "upstream",
                "system_packages": "distribution",
                "air_gap": "site.tar",
                "mirror": "mirror",
                "checksums": {},
            },
            "registries": {"*": {"mirrors": [f"http://{images.host}"], "fallback": False}},
            "images": {"pause": "a.example/pause:1", "test": "a.example/pause:1"},
        }
        (directory / "mirror").mkdir()
        for program in _PROGRAMS:
            pins = software.PINS[program]  # The files of runc and kubectl have no version in their names.
            for version in pins.releases if program == "etcd" else [pins.default or [*pins.releases][-1]]:
                release = software.Release(program, version, "amd64")
                path = directory / "mirror" / release.url.rpartition("/")[2]
                executable = b"\x7fELF".ljust(18) + b"\x3e\0" + release.checksum_key.encode()
                path.write_bytes(_archive(dict.fromkeys(_PROGRAMS[program], executable)))
                self.settings["software"]["checksums"][release.checksum_key] = cache.file_digest(path)
        for name in ("pause", "app", "extra"):
            image = {"name": f"a.example/{name}:1", "arch": "x86_64", "config": {}}
            oci.write_image(directory / f"{name}.tar", layers=[name.encode()], **image)
            images.add(name, "1", directory / f"{name}.tar")

    def add_chart(self):
        metadata = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
        files = {"Chart.yaml": json.dumps(metadata), "templates/pod.yaml": _pod("{{ .Values.image }}")}
        archive = _archive({f"shop/{name}": text.encode() for name, text in files.items()})
        (self.directory / "mirror/shop-1.0.0.tgz").write_bytes(archive)
        index = {"apiVersion": "v1", "entries": {"shop": [metadata | {"urls": ["shop-1.0.0.tgz"]}]}}
        (self.directory / "mirror/index.yaml").write_text(json.dumps(index))

    def inventory(self):
        groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "127.0.0.1", "ip": "10.99.0.2"}}}}
        path = self.directory / "cluster.yml"
        path.write_text(json.dumps({"all": {"vars": {"kubeforge": self.settings}, "children": groups}}))
        return path

    def run(self, *arguments, expect=0):
        code = main.run([*arguments, "-i", str(self.inventory())])
        output = "".join(self._capsys.readouterr())
        assert code == expect, output
        return output

    def save(self, *options, expect=0):
        return self.run(
            "air-gap", "save", str(self.file), "--admin-host=linux/amd64", *options, expect=expect
        )

    def disconnect(self):
        """Moves to a computer with an empty cache, without Helm, on which no connection can be opened."""
        shutil.rmtree(self.directory / "mirror")
        self._monkeypatch.setenv("XDG_CACHE_HOME", str(self.directory / "site-cache"))
        self._monkeypatch.setenv("PATH", str(self.directory / "no-programs"))
        self._monkeypatch.setattr(socket.socket, "connect", lambda *arguments: pytest.fail("connected"))
        self._monkeypatch.setattr(python_dependencies, "_run_command", lambda *_: pytest.fail("ran pip"))


@pytest.fixture
def site(tmp_path, monkeypatch, capsys):
    def run_pip(command, description, stdin=""):
        if "--dest" in command:
            Path(command[command.index("--dest") + 1], "a-1-py3-none-any.whl").touch()
        return ""

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(python_dependencies, "_run_command", run_pip)
    python = conda_channel.publish_python(tmp_path / "mirror-of-conda")
    monkeypatch.setattr(cpython, "pinned", lambda architecture: python)
    monkeypatch.setattr(cpython, "CHANNEL", str(tmp_path / "mirror-of-conda"))
    monkeypatch.setattr(installer, "collect", lambda *arguments: {})
    monkeypatch.setattr("kubeforge.software.bundle.native_encoder._build", lambda _, arch, path: path.touch())
    with contextlib.closing(registry.Registry()) as images:
        site = Site(tmp_path, monkeypatch, capsys, images)
        site.add_program = program_directory(tmp_path, monkeypatch)
        yield site


@pytest.mark.parametrize("helm", ["helm-3.12", "helm-4.3"])
def test_file_replaces_the_chart_repository_the_registry_helm_and_the_archives(site, helm):
    site.add_program("helm", helm)
    site.add_chart()
    site.settings["images"]["archives"] = ["extra.tar"]
    with releases.serve_directory(site.directory / "mirror") as url:
        chart = {
            "name": "shop",
            "repository": url,
            "version": "1.0.0",
            "values": {"image": "a.example/app:1"},
        }
        site.settings["addons"] = [{"name": "shop", "chart": chart}]
        assert "image       a.example/app:1" in site.save()
    site.settings["software"]["air_gap"] = ""
    (connected,) = sources.read(load.load(site.inventory()))
    site.settings["software"]["air_gap"] = "site.tar"
    site.disconnect()
    (site.directory / "extra.tar").unlink()

    assert "is intact" in site.run("air-gap", "check")
    inventory = load.load(site.inventory())
    archived = needs.archived_images(image_stage.archive_paths(inventory))
    assert {name for name in archived if "@" not in name} == {
        f"a.example/{n}:1" for n in ("pause", "app", "extra")
    }
    assert sources.read(inventory)[0].digest == connected.digest, (
        "turning the file on must not upgrade releases"
    )

    chart["values"]["image"] = "a.example/app:2"
    assert "the image a.example/app:2 for amd64, which shop: Pod p uses" in site.run(
        "air-gap", "check", expect=6
    )


@pytest.mark.parametrize("command", ["up", "plan", "doctor", "air-gap check"])
def test_everything_that_is_missing_is_named_before_a_machine_is_reached(site, command, monkeypatch):
    site.save()
    site.disconnect()
    monkeypatch.setattr("kubeforge.remote_state.fetching.control_plane_machines", lambda *arguments: ())
    monkeypatch.setattr("kubeforge.remote_state.fetching.update_local_state", lambda *arguments: False)
    monkeypatch.setattr(
        "kubeforge.remote_state.fetching.refresh_local_state", lambda *arguments, **options: ()
    )
    site.settings["software"]["versions"] = {"etcd": "3.7.1"}
    site.settings["addons"] = [
        {"name": "a", "manifests": [{"url": "https://a.example/a.yaml", "sha256": "0" * 64}]},
        {"name": "b", "chart": {"name": "oci://a.example/b", "version": "2.0.0"}},
    ]
    output = site.run(*command.split(), expect=6)
    for name in (
        "etcd 3.7.1 for amd64",
        "https://a.example/a.yaml",
        "chart oci://a.example/b 2.0.0",
        "Helm for",
    ):
        assert name in output

    os.truncate(site.file, site.file.stat().st_size // 2)
    assert "site.tar is damaged: it is truncated" in site.run(*command.split(), expect=6)
    site.file.unlink()
    assert "cannot read the air gap file" in site.run(*command.split(), expect=6)


def test_machine_of_another_architecture_is_named(site):
    site.save()
    found = types.SimpleNamespace(arch="aarch64")
    with pytest.raises(air_gap.Missing, match="the files for cp1, which need --arch arm64"):
        check.require_machines(load.load(site.inventory()), {"cp1": found})


def test_release_that_differs_from_its_pinned_checksum_is_refused_although_the_file_is_consistent(site):
    site.save()
    store = air_gap.open_file(site.file)
    key = site.settings["software"]["checksums"][f"runc-{software.Versions().runc}-amd64"]
    (store.files / "cache" / cache.entry_name("downloads", key) / "file").write_text("forged")
    files = {str(path.relative_to(store.files)): path for path in store.files.rglob("*") if path.is_file()}
    air_gap_file.write(site.file, files)
    assert f"runc {software.Versions().runc} for amd64 does not have its pinned checksum" in site.run(
        "air-gap", "check", expect=6
    )


def test_images_are_added_skipped_or_reported(site):
    pod = _pod("b.example/private:1", args=["--helper-image=a.example/guess:1"], imagePullPolicy="Always")
    (site.directory / "pod.yaml").write_text(pod)
    site.settings["addons"] = [{"name": "shop", "manifests": ["pod.yaml"]}]
    site.file.write_text(_EARLIER_FILE)
    assert "error: cannot pull b.example/private:1" in site.save(expect=6)
    assert site.file.read_text() == _EARLIER_FILE and not list(site.directory.glob(".site*"))

    output = site.save("--skip-image=b.example/*", "--image=a.example/extra:1")
    assert "image       a.example/extra:1" in output
    assert "warning: cannot pull a.example/guess:1" in output and "imagePullPolicy: Always" in output
    site.disconnect()
    site.run("air-gap", "check")


def test_interrupted_save_keeps_the_earlier_file_and_a_killed_one_is_cleaned_up(site, monkeypatch):
    def interrupt(descriptor):
        raise KeyboardInterrupt

    site.file.write_text(_EARLIER_FILE)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", interrupt)
        site.save(expect=130)
    assert site.file.read_text() == _EARLIER_FILE and not list(site.directory.glob(".site*"))
    (site.directory / ".site.tar.saving/work/installer").mkdir(parents=True)
    site.save()
    assert not list(site.directory.glob(".site*"))


def test_manifests_and_scheduler_plugin_come_from_the_file(site, monkeypatch):
    manifests = _pod("a.example/app:1").encode()
    download = {"url": "https://a.example/pod.yaml", "sha256": hashlib.sha256(manifests).hexdigest()}
    site.settings["addons"] = [{"name": "shop", "manifests": [download]}]
    site.settings["scheduler"] = {"plugins": ["plugin"]}
    (site.directory / "plugin").mkdir()
    (site.directory / "plugin/pyproject.toml").touch()
    with monkeypatch.context() as patch:
        patch.setattr("kubeforge.downloads.read", lambda url, **_: manifests)
        patch.setattr(python_dependencies, "build_wheel", lambda _, output: (output / "a.whl").touch())
        assert "image       a.example/app:1" in site.save()
    site.disconnect()
    site.run("air-gap", "check")
    (site.directory / "plugin/edit.py").touch()
    assert "the wheel of the scheduler plugin" in site.run("air-gap", "check", expect=6)


def test_save_replaces_no_other_kind_of_file(site):
    site.file.write_text("all: {}")
    assert "is not an air gap file" in site.save(expect=64)


def test_etcd_releases_on_the_way_are_saved_on_request(site):
    site.save("--running-etcd=3.4")
    site.settings["software"]["versions"] = {"etcd": software.etcd_versions()[3, 5]}
    site.run("air-gap", "check")


def test_kustomization_uses_the_saved_kubectl_and_no_remote_base(site):
    site.add_program("kubectl", "kubectl-1.37")
    kubectl = shutil.copy(shutil.which("kubectl"), site.directory / "mirror/kubectl")
    site.settings["software"]["checksums"]["kubectl-1.37.4-amd64"] = cache.file_digest(kubectl)
    for name, resource in (("shop", "../base"), ("base", "pod.yaml")):
        (site.directory / name).mkdir()
        (site.directory / name / "kustomization.yaml").write_text(f"resources: [{resource}]")
    (site.directory / "base/pod.yaml").write_text(_pod("a.example/app:1"))
    site.settings["addons"] = [{"name": "shop", "kustomize": "shop"}]
    site.save()
    site.disconnect()
    site.run("air-gap", "check")
    assert not shutil.which("kubectl")

    (site.directory / "base/kustomization.yaml").write_text("resources: ['https://a.example/base']")
    assert "names https://a.example/base, which is not a local file" in site.run("air-gap", "check", expect=3)


@pytest.mark.parametrize(
    ("option", "code", "message"),
    [
        ("--arch=vax", 64, "--arch cannot be vax"),
        ("--image=A B", 64, "not a valid image name"),
        ("--arch=arm64", 6, "cannot download"),
        (f"--helm={__file__}", 6, "is not Helm's own program for linux/amd64"),
    ],
)
def test_wrong_option_is_explained(site, option, code, message):
    assert message in site.save(option, expect=code)
    assert not site.file.exists()


def test_bundled_system_packages_come_from_the_file(site, monkeypatch):
    def save_with_libc(version, files=(build.ARCHIVE, build.UNPACKER)):
        package = debian_archive.Package("libc6", version, "trixie", "libc6.deb", version)
        with monkeypatch.context() as patch:
            patch.setattr(debian_archive.Archive, "resolve", lambda *arguments: (package,))
            patch.setattr(debian_archive.Archive, "download", lambda *arguments: b"")
            patch.setattr(base_tree, "_patchelf", lambda archive: ())
            patch.setattr(
                build,
                "build",
                lambda *arguments: [(arguments[-1] / name).write_text(version) for name in files],
            )
            site.save()

    site.save()
    site.settings["software"]["system_packages"] = "bundled"
    assert "the bundled system packages for x86_64" in site.run("air-gap", "check", expect=6)
    save_with_libc("3", files=[build.ARCHIVE])
    assert "the bundled system packages for x86_64" in site.run("air-gap", "check", expect=6)
    save_with_libc("2")
    newer = site.file.rename(site.directory / "newer.tar")
    save_with_libc("1")
    site.disconnect()
    inventory, state = load.load(site.inventory()), states.ClusterState(site.directory / "state")
    locks = base_tree.choose_locks(inventory, state, ["x86_64"], print)
    base_tree.kept_tree(inventory, state, locks["x86_64"], print)
    base_tree.write_locks(state, locks)

    newer.replace(site.file)
    assert base_tree.choose_locks(inventory, state, ["x86_64"], print) == locks
    with pytest.raises(errors.BundleError, match="has other bundled system packages"):
        base_tree.kept_tree(inventory, states.ClusterState(site.directory / "other"), locks["x86_64"], print)
    (lock,) = base_tree.choose_locks(inventory, state, ["x86_64"], print, updates=True).values()
    assert (base_tree.kept_tree(inventory, state, lock, print).directory / build.ARCHIVE).read_text() == "2"


def test_machines_that_would_need_apt_are_not_chosen_silently(site):
    del site.settings["software"]["system_packages"]
    assert "need software.system_packages: bundled" in site.save(expect=3)


def test_provider_that_downloads_its_machines_is_rejected(tmp_path, capsys):
    inventory = Path(__file__).parents[3] / "inventories/local.yml"
    assert main.run(["air-gap", "save", str(tmp_path / "site.tar"), "-i", str(inventory)]) == 3
    assert "provider local downloads" in capsys.readouterr().err
