"""Finds the file and line of an inventory key. The search runs only for error messages.

A key is a path as in a YAML inventory: `("all", "vars", "kubeforge", "pod_cidr")`, and `("all", "children",
GROUP, "hosts", NAME, VARIABLE)` with our name of the group.
"""

import os
import re
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from kubeforge import errors
from kubeforge.inventory import text, yaml_reader

Keys = tuple[str, ...]
SETTINGS = ("all", "vars", "kubeforge")


class SourceLocations:
    """Locates keys in the inventory `files`, using positions recorded while they were read."""

    def __init__(self, files: Sequence[Path], expand: Callable[[str], Collection[str]]) -> None:
        self._inventory_files = files
        self._expand_host_pattern = expand
        """Returns the hosts of a pattern such as `w[1:3]`."""
        self._recorded_locations: dict[Keys, tuple[str, int]] = {}

    def record_location(self, keys: Keys, file: str, line: int) -> None:
        self._recorded_locations.setdefault(keys, (file, line))

    def display_name(self, file: str) -> str:
        """Return a file's name as the user gave it, or relative to the current directory."""
        for source in self._inventory_files:
            if os.path.abspath(source) == file:
                return str(source)
        relative_path = os.path.relpath(file)
        return file if relative_path.startswith("..") else relative_path

    def locate_key(self, keys: Keys) -> str:
        """Return `file:line: a.b.c` for a key, with the line of the nearest parent that is known."""
        for length in range(len(keys), 0, -1):
            if recorded_location := self._recorded_locations.get(keys[:length]):
                dotted_keys = ".".join(self._keys_as_written(keys, recorded_location[0]))
                return f"{self.display_name(recorded_location[0])}:{recorded_location[1]}: {dotted_keys}"
            if searched_location := self._search_files(keys[:length]):
                location, name = searched_location
                return f"{location}: {'.'.join((*name, *keys[length:]))}"
        names = ", ".join(str(file) for file in self._inventory_files) or "the inventory"
        return f"{names}: {'.'.join(keys)}" if keys else names

    def locate_group_key(self, group: str, key: str) -> str:
        """Return `file:line: path` of a key right under a group."""
        for file in self._inventory_files:
            if file.is_file() and _is_yaml(file):
                document = yaml_reader.read(file)
                for keys, line in document.line_by_key.items():
                    if keys[-2:] == (group, key):
                        return f"{document.display_name}:{line}: {'.'.join(keys)}"
        return f"{group}.{key}"

    def _keys_as_written(self, keys: Keys, file: str) -> Keys:
        """Return the key as that file spells it. Only YAML inventories have the `all.vars` prefix."""
        if any(os.path.abspath(source) == file for source in self._inventory_files) and _is_yaml(Path(file)):
            return keys
        return keys[2:] if keys[:2] == ("all", "vars") else keys[4:]

    def _search_files(self, keys: Keys) -> tuple[str, Keys] | None:
        if keys[:2] != ("all", "children") and keys[:2] != ("all", "hosts"):
            return None
        host = keys[-1] if len(keys) > 2 and keys[-2] == "hosts" else ""
        group = keys[-1] if len(keys) == 3 and keys[1] == "children" else ""
        if not host and not group:
            return None
        for file in self._inventory_files:
            if not file.is_file():
                continue
            find_line = self._find_in_yaml if _is_yaml(file) else self._find_in_ini
            location = find_line(file, host, group)
            if location:
                return location
        return None

    def _find_in_yaml(self, file: Path, host: str, group: str) -> tuple[str, Keys] | None:
        try:
            document = yaml_reader.read(file)
        except errors.ConfigError:
            return None
        for keys, line in document.line_by_key.items():
            parent = keys[-2] if len(keys) > 1 else "children"
            if (host and parent == "hosts" and host in self._expand_host_pattern(keys[-1])) or (
                group and parent == "children" and keys[-1] == group
            ):
                return f"{document.display_name}:{line}", keys
        return None

    def _find_in_ini(self, file: Path, host: str, group: str) -> tuple[str, Keys] | None:
        try:
            lines = text.decode(file.read_bytes(), str(file)).splitlines()
        except errors.ConfigError, OSError:
            return None
        for number, line in enumerate(lines, start=1):
            key_match = re.match(r"\s*([^\s=]*)(?!\S)", line)
            if (group and re.match(rf"\[{re.escape(group)}[\]:]", line)) or (
                host and key_match and key_match[1] and host in self._expand_host_pattern(key_match[1])
            ):
                return f"{file}:{number}", (group or host,)
        return None


def _is_yaml(file: Path) -> bool:
    return file.suffix in (".yml", ".yaml", ".json")
