"""The services' archives on a machine are extracted completely or not at all."""

import gzip
import hashlib
import json
import os
import random
import shutil
import sys
import zipfile

import pytest
import yaml
from ansible_collections.kubeforge.machine.plugins.plugin_utils.archives import (
    pack_archive,
    split_bundle_into_parts,
)
from ansible_collections.kubeforge.machine.plugins.remote import runtime
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure
from jinja2.nativetypes import NativeTemplate

from kubeforge import resources
from kubeforge.converge import programs

CONTENT = random.Random(1).randbytes(300_000)


@pytest.fixture
def archive(tmp_path):
    (tmp_path / "tree/__pycache__").mkdir(parents=True)
    (tmp_path / "tree/module.py").write_bytes(CONTENT)
    pack_archive(tmp_path / "tree", tmp_path / "tree.tar.gz")
    return tmp_path / "tree.tar.gz"


def test_services_archive_is_unpacked_into_directory(archive, tmp_path):
    runtime.unpack(str(archive), str(tmp_path / "services/a"))
    assert sorted(os.listdir(tmp_path / "services/a")) == [runtime.CONTENTS, "__pycache__", "module.py"]
    assert (tmp_path / "services/a/module.py").read_bytes() == CONTENT


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        pytest.param(lambda data: data[:-1000], "ended before", id="cut-off"),
        pytest.param(lambda data: data[:-8] + bytes(8), "CRC check failed", id="another-checksum"),
        pytest.param(lambda data: gzip.compress(CONTENT), "tar: ", id="no-tar"),
    ],
)
def test_damaged_services_archive_is_reported_and_leaves_no_files(archive, tmp_path, spoil, cause):
    archive.write_bytes(spoil(archive.read_bytes()))
    with pytest.raises(Failure, match=f"the services cannot be unpacked in .*{cause}"):
        runtime.unpack(str(archive), str(tmp_path / "services/a"))
    assert os.listdir(tmp_path / "services") == []


def test_omitted_package_changes_only_the_archive_of_the_dependencies(tmp_path):
    checksums = {f"wheels/{name}-1.whl": "0" for name in ("kubeforge", "numpy", "numpy_extras")}
    whole, smaller = (
        split_bundle_into_parts(tmp_path, checksums, "3.15", "/opt", omitted) for omitted in ([], ["numpy"])
    )
    assert [path.name for path in smaller["packages"].wheels] == ["numpy_extras-1.whl"]
    assert smaller["packages"].digest != whole["packages"].digest
    assert smaller["services"].digest == whole["services"].digest


def uploads(archive):
    return {f"{layer}_archive": str(archive) for layer in ("interpreter", "packages", "services")}


def test_previous_python_stays_while_services_or_a_saved_release_use_it(archive, tmp_path):
    root = tmp_path / "opt"

    def install(name, python):
        shutil.rmtree(tmp_path / "tree/lib", ignore_errors=True)
        (tmp_path / f"tree/lib/python{python}/site-packages").mkdir(parents=True)
        pack_archive(tmp_path / "tree", archive)
        params = {"root": str(root), "python": python, "interpreter": name, "packages": "p", "services": name}
        runtime.run(params | uploads(archive), False)
        return sorted(path.name.removeprefix("python-") for path in root.glob("packages/python-*"))

    install("a", "3.14")
    (root / "releases/old").mkdir(parents=True)
    (root / "releases/old/venv").symlink_to(root / "services/a")
    assert install("b", "3.15") == ["a", "b"]
    assert (root / "venv/lib/python3.14").resolve() == root / "services/a/lib/python3.14"
    assert install("c", "3.15") == ["a", "b", "c"]
    assert install("d", "3.15") == ["a", "c", "d"]


SPOILERS = {
    "empty": lambda path: path.write_bytes(b""),
    "truncated": lambda path: os.truncate(path, path.stat().st_size // 2),
    "zeros": lambda path: path.write_bytes(bytes(path.stat().st_size)),
    "missing": lambda path: path.unlink(),
}


@pytest.mark.parametrize("damage", SPOILERS)
def test_each_damaged_file_of_the_services_is_noticed_and_replaced(archive, tmp_path, damage):
    (tmp_path / "tree/lib/python3.15/site-packages").mkdir(parents=True)
    pack_archive(tmp_path / "tree", archive)
    root = tmp_path / "opt"
    params = {"root": str(root), "python": "3.15", "interpreter": "i", "packages": "p", "services": "s"}
    uploaded = params | uploads(archive)

    def installed():
        paths = (path for layer in ("packages", "services") for path in (root / layer).rglob("*"))
        return {path: path.read_bytes() for path in paths if path.is_file() and not path.is_symlink()}

    runtime.run(uploaded, False)
    expected = installed()
    assert len(expected) == 8
    for path in expected:
        if damage == "missing" and path.name == runtime.CONTENTS:
            continue  # Earlier releases wrote none.
        SPOILERS[damage](path)
        assert runtime.run(params | {"sizes_only": damage != "zeros"}, True)["changed"], path
        runtime.run(uploaded, False)
        assert installed() == expected and not runtime.run(params, True)["changed"]


@pytest.fixture
def checksums(tmp_path, monkeypatch):
    """Makes `tmp_path` a bundle for Python 3.99, and the cache."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    (tmp_path / "wheels").mkdir()
    checksums = {}
    for package in ("kubeforge", "numpy", "other"):
        name = f"wheels/{package}-1-py3-none-any.whl"
        with zipfile.ZipFile(tmp_path / name, "w") as wheel:
            wheel.writestr(f"{package}.py", "")
        checksums[name] = hashlib.sha256((tmp_path / name).read_bytes()).hexdigest()
    (tmp_path / "manifest.json").write_text(json.dumps({"target": {"python": "3.99"}, "files": checksums}))
    return checksums


def test_ctrl_c_leaves_no_half_compiled_archive_in_the_cache(tmp_path, monkeypatch, checksums):
    compiler = tmp_path / "python3.99"
    compiler.write_text(
        f"#!{sys.executable}\nimport os, signal, sys\n"
        "signal.signal(signal.SIGINT, signal.SIG_DFL)\nos.kill(os.getpid(), signal.SIGINT)\n"
        "open(sys.argv[-1] + '/last.pyc', 'w').close()\n"
    )
    compiler.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(compiler))
    programs.prebuild_archives(tmp_path, for_workers=False)
    archives = [gzip.decompress(path.read_bytes()) for path in tmp_path.glob("kubeforge/runtime/*.tar.gz")]
    assert [b"last.pyc" in archive for archive in archives] == [True, True]


def test_prebuilt_archives_are_those_that_the_role_sends(tmp_path, checksums):
    programs.prebuild_archives(tmp_path, for_workers=True)

    root = yaml.safe_load(resources.path("roles/python_services/defaults/main.yml").read_text())
    variables = yaml.safe_load(resources.path("playbooks/group_vars/all.yml").read_text())
    template = NativeTemplate(variables["python_services_omitted_packages"])
    needed = {
        f"{part.digest}.tar.gz"
        for omitted in (template.render(kubeforge_is_control_plane=flag) for flag in (True, False))
        for part in split_bundle_into_parts(
            tmp_path, checksums, "3.99", root["python_services_root"], omitted
        ).values()
    }
    assert len(needed) == 3
    assert {path.name for path in tmp_path.glob("kubeforge/runtime/*.tar.gz")} == needed
