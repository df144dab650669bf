"""The lock files agree with pyproject.toml and with each other."""

from __future__ import annotations

import re
import tomllib

import pytest
from packaging.requirements import Requirement

from scripts import lock

PROJECT = tomllib.loads((lock.ROOT / "pyproject.toml").read_text())["project"]


def pins(path):
    return re.findall(r"^([\w.-]+)==(\S+)", path.read_text(), re.MULTILINE)


@pytest.mark.parametrize(("name", "requirements"), lock.wanted(PROJECT).items())
def test_locks_have_what_the_project_asks_for(name: str, requirements: list[str]) -> None:
    locked = dict(pins(lock.DIRECTORY / f"{name}.txt"))
    asked = [Requirement(line) for line in requirements]
    lacking = [one for one in asked if not one.specifier.contains(locked.get(one.name, "0"))]
    assert not lacking, "regenerate it with: make lock"


@pytest.mark.parametrize("name", lock.wanted(PROJECT))
def test_every_locked_package_has_hashes(name: str) -> None:
    text = (lock.DIRECTORY / f"{name}.txt").read_text()
    assert re.findall(r"^[\w.-]+==.*(?<!\\)$", text, re.MULTILINE) == []


@pytest.mark.parametrize("extra", PROJECT["optional-dependencies"])
def test_the_development_environment_is_pinned(extra):
    required = map(Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"][extra])
    pinned = {(name, f"=={version}") for name, version in pins(lock.CONSTRAINTS)}
    assert {(one.name, str(one.specifier)) for one in required} <= pinned


@pytest.mark.parametrize("name", lock.wanted(PROJECT))
def test_development_uses_the_versions_that_users_get(name):
    different = dict(set(pins(lock.DIRECTORY / f"{name}.txt")) - set(pins(lock.CONSTRAINTS)))
    assert set(different) <= set(re.findall(r"^[\w-]+", lock.OVERRIDES.read_text(), re.MULTILINE))
