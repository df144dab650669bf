"""The small distribution requires version ranges around the tested dependency versions."""

import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[4]


def _read_project_table(path: str) -> dict[str, Any]:
    table: dict[str, Any] = tomllib.loads((ROOT / path).read_text())["project"]
    return table


def _requirement_name(requirement: str) -> str:
    return re.split(r"[<>=!~\[ ]", requirement)[0].lower()


SMALL, WHOLE = _read_project_table("packages/dev/pyproject.toml"), _read_project_table("pyproject.toml")


@pytest.mark.parametrize("wanted", SMALL["dependencies"])
def test_dev_distribution_ranges_include_pinned_versions(wanted: str) -> None:
    pins = {
        _requirement_name(line): Requirement(line)
        for line in (*WHOLE["dependencies"], *WHOLE["optional-dependencies"]["node"])
    }
    pinned = str(pins[_requirement_name(wanted)].specifier).removeprefix("==")
    assert pinned in Requirement(wanted).specifier


def test_dev_and_full_distributions_have_same_entry_points() -> None:
    assert SMALL["scripts"]["kubeforge"] == WHOLE["scripts"]["kubeforge"]
    assert SMALL["entry-points"] == {"pytest11": WHOLE["entry-points"]["pytest11"]}
    assert SMALL["requires-python"] == WHOLE["requires-python"]
