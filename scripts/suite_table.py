"""Reads tests/suites.toml, and decides which variables change what a suite tests."""

import re
import sys
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
#: Variables that tests read to select cases, seeds, sizes or other code.
_SELECTING = re.compile(
    r"(CHAOS|CONVERGENCE|E2E|FUZZ|GROWTH|INTERLEAVINGS|INTERRUPTIONS?|PARITY|SOAK|YEARS)(_\w+)?"
    r"|KUBEFORGE_DATASET_\w+|\w+_(SEEDS|KUBECONFIG)|PLATFORM_(PLUGIN|PRODUCTS)|PYTEST_ADDOPTS|VM_DIRECTORY"
)
#: Variables that only say how the suites run, or where their programs are.
_HARMLESS = re.compile(
    r"CI|FULL|(UNIT_|PYTEST_)?JOBS|KEEP_GOING|RERUN|SUITES|PATH|PWD|PYTHON"
    r"|OPENSEARCH|PLATFORM_SOURCES|RELEASE_BUILDS|UPSTREAM(_OLDER)?_BIN"
)


@dataclass(frozen=True)
class Suite:
    """One entry of the table, which describes the fields."""

    name: str
    about: str
    run: str
    tier: int | None = None
    minutes: float | None = None
    needs: Sequence[str] = ()
    shorten: str = ""
    root: bool = False
    emulated: bool = False
    background: bool = False
    low_priority: bool = False


def load_suites(root: Path = ROOT) -> dict[str, Suite]:
    table = tomllib.loads((root / "tests/suites.toml").read_text())
    return {name: Suite(name, **fields) for name, fields in table.items()}


def select(suites: Mapping[str, Suite], names: Sequence[str]) -> list[Suite]:
    selected: dict[str, Suite] = {}
    for name in names:
        matches = {key: suite for key, suite in suites.items() if name in (key, f"tier{suite.tier}")}
        if not matches:
            sys.exit(f"There is no suite {name}. `make help` lists the suites.")
        selected |= matches
    return list(selected.values())


def is_on(environment: Mapping[str, str], name: str) -> bool:
    return environment.get(name, "") not in ("", "0")


def command_variables(suite: Suite, environment: Mapping[str, str]) -> set[str]:
    """Returns the variables that are set and change the suite's command."""
    names = re.findall(r"\$\{?(\w+)", suite.run)
    return {name for name in names if environment.get(name) and not _HARMLESS.fullmatch(name)}


def narrowing_variables(suite: Suite, environment: Mapping[str, str]) -> list[str]:
    """Returns the variables with which a run may not be the whole suite.

    An unknown variable on make's command line counts too, so that a new one cannot cause a false pass.
    """
    arguments = re.findall(r"(?:^|(?<!\\) )(\w+):?=", environment.get("MAKEFLAGS", ""))
    names = {*arguments, *filter(_SELECTING.fullmatch, environment), *command_variables(suite, environment)}
    return sorted(name for name in names if environment.get(name) and not _HARMLESS.fullmatch(name))
