"""The findings and report of a manifest check."""

from enum import StrEnum
from typing import Literal

import msgspec


class Format(StrEnum):
    """How a report is written."""

    TEXT = "text"
    JSON = "json"
    JUNIT = "junit"
    SARIF = "sarif"


type Severity = Literal["error", "warning"]


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """An error or warning in a manifest.

    `line` is one-based. `rule` is a category that tools can group by. `object` is empty if the finding
    concerns the whole file.
    """

    path: str
    line: int
    severity: Severity = "error"
    rule: str
    object: str = ""
    field: str = ""
    message: str


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a check. `objects` has the path and name of each checked object, in file order."""

    objects: tuple[tuple[str, str], ...]
    findings: tuple[Finding, ...]
    seconds: float

    @property
    def error_count(self) -> int:
        """How many findings fail the check."""
        return sum(finding.severity == "error" for finding in self.findings)
