"""Collects findings, with one entry for all objects that share a sentence."""

from control_plane.api import errors, meta
from control_plane.lib.rehearsal_protocol import Finding, Severity

_MAX_FIELDS_SHOWN = 3


class RehearsalError(Exception):
    """The rehearsal cannot continue. The message is shown to the user."""


class Findings:
    """The findings so far, in the order in which they first occurred."""

    def __init__(self) -> None:
        self._objects_by_finding: dict[tuple[Severity, str], set[str]] = {}

    def add(self, severity: Severity, text: str, *objects: str) -> None:
        self._objects_by_finding.setdefault((severity, text), set()).update(objects)

    def to_tuple(self) -> tuple[Finding, ...]:
        return tuple(Finding(*key, tuple(sorted(names))) for key, names in self._objects_by_finding.items())


def object_display_name(obj: meta.Object) -> str:
    """Returns a name such as ``Pod default/web``."""
    return f"{obj['kind']} {'/'.join(filter(None, (meta.namespace_of(obj), meta.name_of(obj))))}"


def format_field_list(fields: set[str]) -> str:
    return ", ".join(sorted(fields)[:_MAX_FIELDS_SHOWN]) + (
        ", ..." if len(fields) > _MAX_FIELDS_SHOWN else ""
    )


def describe_error(error: errors.StatusError) -> str:
    """Describes an API error without its message, which can quote the values of an object."""
    fields = {cause["field"] for cause in error.details.get("causes") or () if cause.get("field")}
    reason = error.reason or f"HTTP {error.code}"
    return f"{reason}: {format_field_list(fields)}" if fields else reason
