"""The real package index has what the services need on every machine that may become a node."""

import re
from pathlib import Path

import pytest

from kubeforge import errors, resources
from kubeforge.preflight import checks
from kubeforge.software.bundle import python_dependencies, wheel

LOCK = resources.path("requirements/node.txt")
EXTRAS = ("tracing", "node-aws", "node-azure", "node-gcp")


@pytest.mark.parametrize("arch", checks.ARCHITECTURES)
def test_every_requirement_has_a_wheel(arch: str) -> None:
    requirements = wheel.read_node_package(EXTRAS).requirements
    locked = python_dependencies.resolve_requirements(requirements, arch, LOCK)
    assert {line.partition(" ")[0] for line in locked.splitlines()} >= set(requirements)


def test_wheel_with_wrong_hash_is_rejected(tmp_path: Path) -> None:
    arch = python_dependencies.host_arch()
    locked = python_dependencies.resolve_requirements(["tzdata"], arch, LOCK)
    python_dependencies.download_wheels(_write_file(tmp_path / "good.txt", locked), tmp_path / "good", arch)
    assert [path.name[:7] for path in (tmp_path / "good").iterdir()] == ["tzdata-"]
    tampered = re.sub(r"sha256:\w{64}", f"sha256:{'0' * 64}", locked)
    with pytest.raises(errors.BundleError, match="downloading the nodes' packages"):
        python_dependencies.download_wheels(
            _write_file(tmp_path / "other.txt", tampered), tmp_path / "other", arch
        )


def _write_file(path: Path, text: str) -> Path:
    path.write_text(text)
    return path
