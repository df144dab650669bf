"""Formats the report of a rehearsal. No I/O."""

from control_plane.lib import rehearsal_protocol as protocol

_SECTIONS: tuple[tuple[protocol.Severity, str, int], ...] = (
    ("destructive", "Destructive:", 50),
    ("change", "Other changes:", 2),
    ("not-rehearsed", "Not rehearsed:", 2),
)
"""Each section's title, and how many objects it names for each finding."""
_ALWAYS_OMITTED = "what only the machines know: containers, mounts, devices and node pressure"


def format_report(report: protocol.Report) -> list[str]:
    """Return the report as text."""
    summary = "found destructive changes" if report.has_destructive_findings else "found nothing destructive"
    result = [f"The rehearsal with {report.objects:,} objects, including {report.pods:,} pods, {summary}."]
    findings = (*report.findings, protocol.Finding("not-rehearsed", _ALWAYS_OMITTED))
    for severity, title, limit in _SECTIONS:
        section = [finding for finding in findings if finding.severity == severity]
        result += [title] if section else []
        for finding in section:
            names = [_escape_control_characters(name) for name in finding.objects[:limit]]
            overflow_lines = (
                [f"and {len(finding.objects) - limit:,} more"] if len(finding.objects) > limit else []
            )
            text = _escape_control_characters(finding.text)
            if severity == "destructive":
                result += [
                    f"  {text}{':' if names else ''}",
                    *(f"    {name}" for name in (*names, *overflow_lines)),
                ]
            else:
                result.append(
                    " ".join([f"  {text}:", ", ".join(names), *overflow_lines]) if names else f"  {text}"
                )
    return result


def _escape_control_characters(text: str) -> str:
    """Escape control characters, which the names of RBAC objects and of fields may contain."""
    return text if text.isprintable() else text.encode("unicode_escape").decode()
