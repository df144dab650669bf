"""Reads struct types and their tags from a Go binary's reflection data.

The data generators use it to learn the wire format from released Kubernetes binaries. The layout is that of
Go 1.26 and is not stable, so a binary with another layout is rejected.

Source: internal/abi/type.go (the records), runtime/symtab.go (moduledata), the ELF specification.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

_ARRAY, _CHAN, _MAP, _POINTER, _SLICE, _STRUCT = 17, 18, 21, 22, 23, 25
_LINKED: Final = frozenset({_ARRAY, _CHAN, 19, _MAP, _POINTER, _SLICE, _STRUCT})
_KIND, _FLAGS, _NAME, _ELEMENT, _MAP_VALUE, _UNCOMMON = 23, 20, 40, 48, 56, 80
_LOADED: Final = 1
_EMBEDDED: Final = 8  # a flag of a field's name
_BYTE: Final = 8
_SCALARS: Final = {1: "bool", 24: "string"} | dict.fromkeys(range(2, 13), "int") | {13: "float", 14: "float"}


class GoField(msgspec.Struct, frozen=True):
    """A struct field with its tag and type."""

    name: str
    embedded: bool
    tag: str
    type: str  # as Go writes it, with the package's last part: `*v1.Probe`
    package: str  # of a named type, empty otherwise
    shape: str  # Only structs are named: `*string`, `[]k8s.io/api/core/v1.Volume`, `{}int`


class GoStruct(msgspec.Struct, frozen=True):
    """A struct type and its fields in declaration order."""

    package: str  # `k8s.io/api/core/v1`
    name: str
    fields: tuple[GoField, ...]


class GoProgram:
    """A statically linked 64-bit little-endian ELF program."""

    def __init__(self, path: Path) -> None:
        """Loads a binary. Raises: ValueError if it has no recognizable type information."""
        self._data = path.read_bytes()
        programs, sections = struct.unpack_from("<QQ", self._data, 32)
        program_size, program_count, section_size, section_count, names = struct.unpack_from(
            "<5H", self._data, 54
        )
        headers = [
            struct.unpack_from("<IIQQQQ", self._data, programs + index * program_size)
            for index in range(program_count)
        ]
        self._segments: list[tuple[int, int, int]] = [
            (address, offset, size) for kind, _, offset, address, _, size in headers if kind == _LOADED
        ]
        found = [
            struct.unpack_from("<IIQQQQ", self._data, sections + index * section_size)
            for index in range(section_count)
        ]
        self._sections = {self._text(found[names][4] + row[0]): (row[4], row[5]) for row in found}
        if not {".go.module", ".typelink"} <= self._sections.keys():
            raise ValueError(
                f"{path}: no type table found; the program was built with a different version of Go"
            )
        links = self._words(".typelink", "i")
        self._base = next(
            (
                word
                for word in self._words(".go.module", "Q")
                if word and all(self._kind(word + link) in _LINKED for link in links)
            ),
            0,
        )
        if not self._base:
            raise ValueError(f"{path}: the module data does not say where the types start")
        self._links = [self._base + link for link in links]

    def structs(self) -> Iterator[GoStruct]:
        """Every struct type that reflection can reach."""
        seen: set[int] = set()
        waiting = list(self._links)
        while waiting:
            at = waiting.pop()
            if at in seen:
                continue
            seen.add(at)
            kind = self._kind(at)
            if kind in (_ARRAY, _POINTER, _SLICE, _MAP):
                waiting.append(self._address(at + _ELEMENT))
            if kind == _MAP:
                waiting.append(self._address(at + _MAP_VALUE))
            if kind == _STRUCT:
                rows = self._address(at + 56)
                places = [rows + 24 * index for index in range(self._address(at + 64))]
                types = [self._address(place + 8) for place in places]
                waiting += types
                fields = tuple(
                    self._field(self._address(place), type_)
                    for place, type_ in zip(places, types, strict=True)
                )
                yield GoStruct(self._package(at), self._type_name(at).rpartition(".")[2], fields)

    def _field(self, record: int, type_: int) -> GoField:
        name, tag = self._name(record)
        embedded = bool(self._data[self._offset(record)] & _EMBEDDED)
        return GoField(name, embedded, tag, self._type_name(type_), self._package(type_), self._shape(type_))

    def _shape(self, at: int) -> str:
        kind = self._kind(at)
        if kind == _STRUCT:
            return f"{self._package(at)}.{self._type_name(at).rpartition('.')[2]}"
        if kind == _MAP:
            return "{}" + self._shape(self._address(at + _MAP_VALUE))
        if kind not in (_POINTER, _SLICE):
            return _SCALARS.get(kind, "any")
        element = self._address(at + _ELEMENT)
        if kind == _SLICE and self._kind(element) == _BYTE:
            return "bytes"
        return ("*" if kind == _POINTER else "[]") + self._shape(element)

    def _offset(self, address: int) -> int:
        for start, offset, size in self._segments:
            if start <= address < start + size:
                return address - start + offset
        return -1

    def _words(self, section: str, form: str) -> tuple[int, ...]:
        offset, size = self._sections[section]
        words: tuple[int, ...] = struct.unpack_from(
            f"<{size // struct.calcsize(form)}{form}", self._data, offset
        )
        return words

    def _text(self, offset: int) -> str:
        return self._data[offset : self._data.index(b"\0", offset)].decode()

    def _address(self, at: int) -> int:
        (found,) = struct.unpack_from("<Q", self._data, self._offset(at))
        return int(found)

    def _kind(self, at: int) -> int:
        offset = self._offset(at)
        return self._data[offset + _KIND] & 31 if offset >= 0 else -1

    def _name(self, at: int) -> tuple[str, str]:
        """Reads a name record: flags, then the length-prefixed name and optional tag."""
        offset = self._offset(at)
        name, end = self._sized(offset + 1)
        return name, self._sized(end)[0] if self._data[offset] & 2 else ""

    def _sized(self, offset: int) -> tuple[str, int]:
        size = shift = 0
        while True:
            byte = self._data[offset]
            size |= (byte & 127) << shift
            offset, shift = offset + 1, shift + 7
            if byte < 128:
                return self._data[offset : offset + size].decode(errors="replace"), offset + size

    def _linked_name(self, at: int) -> str:
        (offset,) = struct.unpack_from("<i", self._data, self._offset(at))
        return self._name(self._base + offset)[0]

    def _type_name(self, at: int) -> str:
        # A type shares its name string with its pointer type. A flag says to drop the star.
        name = self._linked_name(at + _NAME)
        return name[1:] if self._data[self._offset(at) + _FLAGS] & 2 else name

    def _package(self, at: int) -> str:
        named = self._kind(at) == _STRUCT and self._data[self._offset(at) + _FLAGS] & 1
        return self._linked_name(at + _UNCOMMON) if named else ""
