"""The lock files agree with pyproject.toml and with each other."""

import re
import tomllib

import pytest
from packaging.requirements import Requirement

from kubeforge.software.bundle import cpython, installer
from scripts import lock

PROJECT = tomllib.loads((lock.ROOT / "pyproject.toml").read_text())["project"]


def pins(path):
    return re.findall(r"^([\w.-]+)==(\S+)", path.read_text(), re.MULTILINE)


@pytest.mark.parametrize(("name", "requirements"), lock.requirements_by_lock_file(PROJECT).items())
def test_lock_files_satisfy_pyproject_requirements(name: str, requirements: list[str]) -> None:
    locked = pins(lock.DIRECTORY / f"{name}.txt")
    parsed = [Requirement(line) for line in requirements]
    unsatisfied = [
        requirement
        for requirement in parsed
        if not any(name == requirement.name and version in requirement.specifier for name, version in locked)
    ]
    assert not unsatisfied, "regenerate it with: make lock"


@pytest.mark.parametrize("name", lock.requirements_by_lock_file(PROJECT))
def test_every_locked_package_has_hashes(name: str) -> None:
    text = (lock.DIRECTORY / f"{name}.txt").read_text()
    assert re.findall(r"^[\w.-]+==.*(?<!\\)$", text, re.MULTILINE) == []


@pytest.mark.parametrize("extra", PROJECT["optional-dependencies"])
def test_development_dependencies_are_pinned_in_lock_file(extra):
    required = map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"][extra])
    pinned = {(name, f"=={version}") for name, version in pins(lock.CONSTRAINTS)}
    assert {(requirement.name, str(requirement.specifier)) for requirement in required} <= pinned


@pytest.mark.parametrize("name", lock.requirements_by_lock_file(PROJECT))
def test_development_lock_file_pins_same_versions_as_release_lock_file(name):
    different = dict(set(pins(lock.DIRECTORY / f"{name}.txt")) - set(pins(lock.CONSTRAINTS)))
    assert set(different) <= set(re.findall(r"^[\w-]+", lock.OVERRIDES.read_text(), re.MULTILINE))


def test_admin_host_gets_no_cloud_library_by_default():
    assert not [name for name, _ in pins(lock.DIRECTORY / "operator.txt") if name.startswith("pulumi-")]


def test_an_air_gap_file_gets_one_version_of_each_package():
    locked = installer.without_markers((lock.DIRECTORY / "operator.txt").read_text())
    packages = re.findall(r"^([\w.-]+)==(\S+) \\\n +--hash", locked, re.MULTILINE)
    assert " ; " not in locked
    assert len(packages) == len(dict(packages)) == locked.count("==")


def test_admin_host_and_machines_have_the_same_python():
    supported = Requirement(f"python{PROJECT['requires-python']}").specifier
    assert [f"3.{minor}" for minor in range(30) if f"3.{minor}" in supported] == [cpython.VERSION]
    assert (lock.ROOT / ".python-version").read_text().strip() == cpython.VERSION
    assert set(re.findall(r"(?i)python ?(3\.\d+)", (lock.ROOT / "install.sh").read_text())) == {
        cpython.VERSION
    }
    for architecture in ("x86_64", "aarch64"):
        versions = {package.name: package.version for package in cpython.pinned(architecture).packages}
        assert versions["python"].startswith(f"{cpython.VERSION}.") and "libstdcxx" in versions
