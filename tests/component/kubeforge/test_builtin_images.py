"""The built-in images, on an admin host that has only what `pip install` provides."""

import io
import sys
import tarfile
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.software.bundle import cache, images, python_dependencies

_ELF_AARCH64 = (183).to_bytes(2, "little")


def test_the_pause_image_is_compiled_for_aarch64_without_a_system_compiler(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with tarfile.open(
        images.cached_image_tar(images.IMAGES[0], "aarch64", cache.Cache(tmp_path), print)
    ) as archive:
        blobs = [archive.extractfile(member).read() for member in archive if member.isfile()]
    (layer,) = [blob for blob in blobs if tarfile.is_tarfile(io.BytesIO(blob))]
    with tarfile.open(fileobj=io.BytesIO(layer)) as files:
        program = files.extractfile("pause").read()
    assert (program[:4], program[18:20]) == (b"\x7fELF", _ELF_AARCH64)


def _install(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def test_zig_builds_musl_if_the_distributions_package_is_unusable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # This compiler fails with the package, and spares the test the minute in which Zig would build musl.
    _install(
        tmp_path / "python", '[ "$3" = cc ] || exit 1\nwhile [ "$1" != -o ]; do shift; done\necho zig >"$2"'
    )
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(python_dependencies, "host_arch", lambda: "x86_64")
    monkeypatch.setattr(images, "_fetch_package", lambda name: tmp_path)
    assert images._compile_static_program("pause", "x86_64") == b"zig\n"


def test_interrupted_download_caches_no_image_without_busybox(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The images are built in a thread, which learns of Ctrl-C only from the programs that it runs.
    _install(tmp_path / "apt-get", "kill -TERM $$")
    _install(tmp_path / "dpkg-deb", "exit 1")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(images, "_compile_static_program", lambda program, arch: b"program")
    monkeypatch.setattr(images, "_fetch_package", images._fetch_package.__wrapped__)
    store = cache.Cache(tmp_path / "cache")
    with pytest.raises(errors.BundleError, match="apt-get was interrupted"):
        images.cached_image_tar(images.IMAGES[1], python_dependencies.host_arch(), store, print)
    assert not list(store.root.rglob("*.tar"))
