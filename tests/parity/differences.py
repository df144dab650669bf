"""Reads the list of accepted differences. ``python -m tests.parity.differences`` copies it to the manual."""

import functools
from pathlib import Path
from typing import Literal

import msgspec
import yaml

FILE = Path(__file__).with_name("accepted_differences.yaml")
PAGE = Path(__file__).parents[2] / "docs" / "api-differences.md"
_BEGIN = "<!-- Generated from tests/parity/accepted_differences.yaml by `make docs`. -->\n"
_END = "<!-- End of the generated tables. -->\n"


class Difference(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    name: str
    ours: str
    upstream: str
    reason: str
    #: Only a difference in behavior from the Kubernetes version that we implement goes into the manual.
    kind: Literal["behavior", "cosmetic", "version"] = "behavior"


@functools.cache
def _differences_by_area() -> dict[str, list[Difference]]:
    areas = msgspec.convert(yaml.safe_load(FILE.read_text()), dict[str, list[Difference] | None])
    return {area: entries for area, entries in areas.items() if entries}


def accepted_differences() -> list[Difference]:
    return [difference for entries in _differences_by_area().values() for difference in entries]


def expected_page() -> str:
    """Returns the manual's page with the generated tables brought up to date."""
    before, remainder = PAGE.read_text().split(_BEGIN)
    _, after = remainder.split(_END)
    lines = []
    for area, entries in _differences_by_area().items():
        lines += ["", f"### {area}", "", "| KubeForge | upstream | reason |", "| --- | --- | --- |"]
        for entry in (entry for entry in entries if entry.kind == "behavior"):
            cells = (" ".join(text.split()) for text in (entry.ours, entry.upstream, entry.reason))
            lines.append("| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |")
    return before + _BEGIN + "\n".join([*lines, "", ""]) + _END + after


if __name__ == "__main__":
    PAGE.write_text(expected_page())
