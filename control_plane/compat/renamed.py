"""Reads the tables of renamed names and parameters, which are the text files next to this module.

Every service loads the tables but imports only some of the modules in them. So they are kept as text, which
takes a fraction of the memory of dictionaries, and a module's section is parsed when the module is imported.
"""

from __future__ import annotations

import os


class Table:
    """A file with one ``[module]`` section for each module. An empty line ends a section."""

    def __init__(self, file_name: str) -> None:
        with open(os.path.join(os.path.dirname(__file__), file_name), encoding="utf-8") as file:
            self._text = file.read()
        self._section_starts: dict[str, int] = {}
        position = 0
        while (header := self._text.find("\n[", position)) >= 0:
            position = self._text.index("]\n", header)
            self._section_starts[self._text[header + 2 : position]] = position + 2

    def __contains__(self, module: str) -> bool:
        return module in self._section_starts

    def modules(self) -> list[str]:
        return list(self._section_starts)

    def rows(self, module: str) -> list[list[str]]:
        """Return the words of each line in a module's section."""
        if module not in self._section_starts:
            return []
        start = self._section_starts[module]
        end = self._text.find("\n\n", start)
        section = self._text[start : end if end >= 0 else None]
        return [line.split() for line in section.splitlines()]


NAMES = Table("renamed_names.txt")
PARAMETERS = Table("renamed_parameters.txt")


def names(module: str) -> dict[str, str]:
    """Map a module's old names to the current ones."""
    return {old: current for old, current in NAMES.rows(module)}


def parameters(module: str) -> dict[str, dict[str, str]]:
    """Map a module's functions to their released keywords, and each of those to the current keyword."""
    return {function: dict(pair.split("=") for pair in pairs) for function, *pairs in PARAMETERS.rows(module)}
