"""Reads struct types and their tags from a Go binary's reflection data.

The data generators use it to learn the wire format from released Kubernetes binaries. The layout is that of
Go 1.26 and is not stable, so a binary with another layout is rejected.

Source: internal/abi/type.go (the records), runtime/symtab.go (moduledata), the ELF specification.
"""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

_ARRAY, _CHAN, _MAP, _POINTER, _SLICE, _STRUCT = 17, 18, 21, 22, 23, 25
_TYPELINK_KINDS: Final = frozenset({_ARRAY, _CHAN, 19, _MAP, _POINTER, _SLICE, _STRUCT})
_KIND, _FLAGS, _NAME, _ELEMENT, _MAP_VALUE, _UNCOMMON = 23, 20, 40, 48, 56, 80
_PT_LOAD: Final = 1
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
        self._elf_bytes = path.read_bytes()
        program_headers, sections = struct.unpack_from("<QQ", self._elf_bytes, 32)
        program_size, program_count, section_size, section_count, names = struct.unpack_from(
            "<5H", self._elf_bytes, 54
        )
        headers = [
            struct.unpack_from("<IIQQQQ", self._elf_bytes, program_headers + index * program_size)
            for index in range(program_count)
        ]
        self._segments: list[tuple[int, int, int]] = [
            (address, offset, size)
            for segment_type, _, offset, address, _, size in headers
            if segment_type == _PT_LOAD
        ]
        section_headers = [
            struct.unpack_from("<IIQQQQ", self._elf_bytes, sections + index * section_size)
            for index in range(section_count)
        ]
        self._sections = {
            self._read_c_string(section_headers[names][4] + row[0]): (row[4], row[5])
            for row in section_headers
        }
        if not {".go.module", ".typelink"} <= self._sections.keys():
            raise ValueError(
                f"{path}: no type table found; the program was built with a different version of Go"
            )
        links = self._read_section_words(".typelink", "i")
        self._types_base_address = next(
            (
                word
                for word in self._read_section_words(".go.module", "Q")
                if word and all(self._type_kind(word + link) in _TYPELINK_KINDS for link in links)
            ),
            0,
        )
        if not self._types_base_address:
            raise ValueError(f"{path}: the module data does not say where the types start")
        self._typelink_addresses = [self._types_base_address + link for link in links]

    def iter_struct_types(self) -> Iterator[GoStruct]:
        """Every struct type that reflection can reach."""
        seen: set[int] = set()
        pending_types = list(self._typelink_addresses)
        while pending_types:
            type_address = pending_types.pop()
            if type_address in seen:
                continue
            seen.add(type_address)
            type_kind = self._type_kind(type_address)
            if type_kind in (_ARRAY, _POINTER, _SLICE, _MAP):
                pending_types.append(self._read_pointer(type_address + _ELEMENT))
            if type_kind == _MAP:
                pending_types.append(self._read_pointer(type_address + _MAP_VALUE))
            if type_kind == _STRUCT:
                rows = self._read_pointer(type_address + 56)
                records = [rows + 24 * index for index in range(self._read_pointer(type_address + 64))]
                types = [self._read_pointer(record + 8) for record in records]
                pending_types += types
                fields = tuple(
                    self._read_field(self._read_pointer(record), type_)
                    for record, type_ in zip(records, types, strict=True)
                )
                yield GoStruct(
                    self._package_path(type_address), self._type_name(type_address).rpartition(".")[2], fields
                )

    def _read_field(self, record: int, type_: int) -> GoField:
        name, tag = self._read_name_and_tag(record)
        is_embedded = bool(self._elf_bytes[self._file_offset(record)] & _EMBEDDED)
        return GoField(
            name, is_embedded, tag, self._type_name(type_), self._package_path(type_), self._type_shape(type_)
        )

    def _type_shape(self, address: int) -> str:
        type_kind = self._type_kind(address)
        if type_kind == _STRUCT:
            return f"{self._package_path(address)}.{self._type_name(address).rpartition('.')[2]}"
        if type_kind == _MAP:
            return "{}" + self._type_shape(self._read_pointer(address + _MAP_VALUE))
        if type_kind not in (_POINTER, _SLICE):
            return _SCALARS.get(type_kind, "any")
        element = self._read_pointer(address + _ELEMENT)
        if type_kind == _SLICE and self._type_kind(element) == _BYTE:
            return "bytes"
        return ("*" if type_kind == _POINTER else "[]") + self._type_shape(element)

    def _file_offset(self, address: int) -> int:
        for start, offset, size in self._segments:
            if start <= address < start + size:
                return address - start + offset
        return -1

    def _read_section_words(self, section: str, struct_format: str) -> tuple[int, ...]:
        offset, size = self._sections[section]
        words: tuple[int, ...] = struct.unpack_from(
            f"<{size // struct.calcsize(struct_format)}{struct_format}", self._elf_bytes, offset
        )
        return words

    def _read_c_string(self, offset: int) -> str:
        return self._elf_bytes[offset : self._elf_bytes.index(b"\0", offset)].decode()

    def _read_pointer(self, address: int) -> int:
        (pointer,) = struct.unpack_from("<Q", self._elf_bytes, self._file_offset(address))
        return int(pointer)

    def _type_kind(self, address: int) -> int:
        offset = self._file_offset(address)
        return self._elf_bytes[offset + _KIND] & 31 if offset >= 0 else -1

    def _read_name_and_tag(self, address: int) -> tuple[str, str]:
        """Reads a name record: flags, then the length-prefixed name and optional tag."""
        offset = self._file_offset(address)
        name, end = self._read_prefixed_string(offset + 1)
        return name, self._read_prefixed_string(end)[0] if self._elf_bytes[offset] & 2 else ""

    def _read_prefixed_string(self, offset: int) -> tuple[str, int]:
        size = shift = 0
        while True:
            byte = self._elf_bytes[offset]
            size |= (byte & 127) << shift
            offset, shift = offset + 1, shift + 7
            if byte < 128:
                return self._elf_bytes[offset : offset + size].decode(errors="replace"), offset + size

    def _read_name_by_offset(self, address: int) -> str:
        (offset,) = struct.unpack_from("<i", self._elf_bytes, self._file_offset(address))
        return self._read_name_and_tag(self._types_base_address + offset)[0]

    def _type_name(self, address: int) -> str:
        # A type shares its name string with its pointer type. A flag says to drop the star.
        name = self._read_name_by_offset(address + _NAME)
        return name[1:] if self._elf_bytes[self._file_offset(address) + _FLAGS] & 2 else name

    def _package_path(self, address: int) -> str:
        is_named = (
            self._type_kind(address) == _STRUCT and self._elf_bytes[self._file_offset(address) + _FLAGS] & 1
        )
        return self._read_name_by_offset(address + _UNCOMMON) if is_named else ""
