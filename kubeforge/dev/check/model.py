"""What is checked, and what was found."""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

import msgspec


class Format(StrEnum):
    """How a report is written."""

    TEXT = "text"
    JSON = "json"
    JUNIT = "junit"
    SARIF = "sarif"


Severity = Literal["error", "warning"]


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """`line` counts from 1. `rule` is the kind of fault, for tools that group them; `object` is empty for
    what concerns a whole file."""

    path: str
    line: int
    severity: Severity = "error"
    rule: str
    object: str = ""
    field: str = ""
    message: str


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """`objects`: path and name of each that was checked, in the order of the files."""

    objects: tuple[tuple[str, str], ...]
    findings: tuple[Finding, ...]
    seconds: float

    @property
    def errors(self) -> int:
        """How many findings fail the check."""
        return sum(finding.severity == "error" for finding in self.findings)
