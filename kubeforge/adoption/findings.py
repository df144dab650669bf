"""Collects what an assessment finds, with one line for all machines that share a finding."""

_MAX_NAMES_SHOWN = 5


class FindingLines:
    """Sentences, each with the machines that it is about."""

    def __init__(self) -> None:
        self._machines_by_finding: dict[str, dict[str, None]] = {}

    def add(self, text: str, machine: str = "") -> None:
        self._machines_by_finding.setdefault(text, {}).update({machine: None} if machine else {})

    def render(self) -> list[str]:
        lines = []
        for text, names in self._machines_by_finding.items():
            suffix = f" and {len(names) - _MAX_NAMES_SHOWN} more" if len(names) > _MAX_NAMES_SHOWN else ""
            lines.append(f"{', '.join(list(names)[:_MAX_NAMES_SHOWN])}{suffix}: {text}" if names else text)
        return lines


class Findings:
    """An assessment's findings. `blockers` make adoption unsafe; `notes` list changes and omissions."""

    def __init__(self) -> None:
        self.blockers = FindingLines()
        self.notes = FindingLines()
