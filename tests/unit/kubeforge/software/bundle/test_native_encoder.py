"""The native protobuf encoder is built once for each architecture, and reaches the nodes in their wheel."""

import os
import platform
import subprocess
import sys
import zipfile

import pytest

from control_plane.api import protobuf_native
from kubeforge.config.images import ImageSettings
from kubeforge.software.bundle import bundles as stage
from kubeforge.software.bundle import cache, cpython, native_encoder, python_dependencies
from kubeforge.state import local as states

ELF_MACHINES = {"x86_64": 62, "aarch64": 183}


@pytest.fixture
def build_wheels(tmp_path, monkeypatch):
    """Runs the bundle stage without a package index. Returns the nodes' wheel for each architecture."""
    monkeypatch.setattr(python_dependencies, "resolve_requirements", lambda *_: "")
    monkeypatch.setattr(python_dependencies, "download_wheels", lambda *_: None)

    def build(architectures, progress=lambda _: None):
        bundles = stage.run(
            [cpython.Lock(arch, ()) for arch in architectures],
            ImageSettings(pause="example.com/pause:1", test="example.com/test:1"),
            states.ClusterState(tmp_path / "state"),
            progress,
            store=cache.Cache(tmp_path / "cache"),
        )
        return {arch: next(bundle.folder.glob("wheels/kubeforge-*")) for arch, bundle in bundles.items()}

    return build


def test_each_architecture_gets_its_own_library_and_the_api_server_finds_it(build_wheels, tmp_path):
    wheels = build_wheels(ELF_MACHINES)
    for arch, machine in ELF_MACHINES.items():
        with zipfile.ZipFile(wheels[arch]) as archive:
            library = archive.read(native_encoder.PATH_IN_WHEEL)
            if arch == platform.machine():
                archive.extractall(tmp_path / "site")
        assert (library[:4], library[18]) == (b"\x7fELF", machine)
    script = "from control_plane.api import protobuf_native as n; print(n.__file__, bool(n.load_library()))"
    environment = os.environ | {protobuf_native.LIBRARY_VARIABLE: "", "PYTHONPATH": str(tmp_path / "site")}
    output = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, env=environment, text=True)
    assert output == f"{tmp_path}/site/control_plane/api/protobuf_native.py True\n"


def test_failed_build_is_reported_and_the_next_run_tries_again(build_wheels, monkeypatch):
    messages = []
    with monkeypatch.context() as patch:
        patch.setattr(native_encoder, "_COMPILER_FLAGS", ("-no-such-flag",))
        with zipfile.ZipFile(build_wheels(["x86_64"], messages.append)["x86_64"]) as archive:
            assert native_encoder.PATH_IN_WHEEL not in archive.namelist()
    assert "compiling the protobuf encoder for x86_64 failed" in messages[-1]
    assert "-no-such-flag" in messages[-1]
    with zipfile.ZipFile(build_wheels(["x86_64"])["x86_64"]) as archive:
        assert native_encoder.PATH_IN_WHEEL in archive.namelist()


def test_library_is_reproducible_and_cached(tmp_path, monkeypatch):
    """Machines would restart their services if another admin host built other bytes."""
    source = tmp_path / native_encoder.SOURCE.name
    source.write_bytes(native_encoder.SOURCE.read_bytes())
    first = native_encoder.cached_library("aarch64", cache.Cache(tmp_path / "a"))
    second = native_encoder.cached_library("aarch64", cache.Cache(tmp_path / "b"), source)
    assert first.read_bytes() == second.read_bytes()
    monkeypatch.setattr(subprocess, "run", pytest.fail)
    assert native_encoder.cached_library("aarch64", cache.Cache(tmp_path / "a")) == first
