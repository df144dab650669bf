"""Reads tests/suites.toml, finds a test's suite, and decides which variables change what a suite tests."""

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
    r"CI|FULL|(UNIT_|PYTEST_)?JOBS|KEEP_GOING|RERUN|SUITES|TIER|DIRECTORIES|PATH|PWD|PYTHON"
    r"|OPENSEARCH|PLATFORM_SOURCES|RELEASE_BUILDS|UPSTREAM(_OLDER)?_BIN"
)


@dataclass(frozen=True)
class Suite:
    """An entry of the table, which describes the fields, in one of its tiers."""

    target: str
    about: str
    run: str = "pytest -q --durations=10 $DIRECTORIES"
    tier: int | None = None
    has_other_tiers: bool = False
    directories: Sequence[str] = ()
    #: The directories of other suites that are inside `directories`.
    nested: Sequence[str] = ()
    needs: Sequence[str] = ()
    root: bool = False
    background: bool = False
    low_priority: bool = False

    @property
    def name(self) -> str:
        """Its name in the summary, the record and build/junit/."""
        return f"{self.target}-tier{self.tier}" if self.has_other_tiers else self.target

    @property
    def make_command(self) -> str:
        return f"make {self.target} TIER={self.tier}" if self.has_other_tiers else f"make {self.target}"

    def contains(self, path: str) -> bool:
        return _is_inside(path, self.directories) and not _is_inside(path, self.nested)


def _is_inside(path: str, directories: Sequence[str]) -> bool:
    return any(path.startswith(f"{directory}/") for directory in directories)


def load_suites(root: Path = ROOT) -> list[Suite]:
    table = tomllib.loads((root / "tests/suites.toml").read_text())
    owners = {path: target for target, entry in table.items() for path in entry.get("directories", ())}
    suites = []
    for target, entry in table.items():
        tiers = entry.pop("tiers", [None])
        overrides = {tier: entry.pop(f"tier{tier}", {}) for tier in tiers}
        for tier in tiers:
            fields = entry | overrides[tier]
            directories = fields.get("directories", ())
            nested = [
                path for path, owner in owners.items() if owner != target and _is_inside(path, directories)
            ]
            suites.append(Suite(target, tier=tier, has_other_tiers=len(tiers) > 1, nested=nested, **fields))
    return suites


def select(suites: Sequence[Suite], names: Sequence[str], only_tier: str = "") -> list[Suite]:
    """Each name is a make target, or a tier such as `tier1`."""
    selected: dict[str, Suite] = {}
    for name in names:
        matches = {suite.name: suite for suite in suites if name in (suite.target, f"tier{suite.tier}")}
        if not matches:
            sys.exit(f"There is no suite {name}. `make help` lists the suites.")
        selected |= matches
    in_tier = [suite for suite in selected.values() if only_tier in ("", str(suite.tier))]
    if not in_tier:
        sys.exit(f"No test of {' or '.join(names)} is in tier {only_tier}. Leave out TIER.")
    return in_tier


def pytest_arguments(suite: Suite, environment: Mapping[str, str]) -> list[str]:
    """Returns what makes pytest run this tier's tests in the suite's directories."""
    markers = [f"tier{suite.tier}"] if suite.tier else []
    if not is_on(environment, "FULL") and not command_variables(suite, environment):
        markers.append("not long")
    return [*(f"--ignore={directory}" for directory in suite.nested), "-m", " and ".join(markers)]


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
