"""Loads the library that is built from `protobuf_native.c`, and compiles the tables that drive it.

The installer puts the library next to this file. Other installations, such as `kubeforge dev`, do not have
it, and `protobuf_transcoder` then uses the Python encoder.
"""

import ctypes
import logging
import os
import struct
import threading
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from control_plane.api import protobuf_table, schema

#: Python would try to import a file with the name of this module.
LIBRARY_NAME: Final = "libprotobuf_native.so"
#: Names a library to load instead. Tests and benchmarks use it, because they run from a checkout.
LIBRARY_VARIABLE: Final = "KUBEFORGE_PROTOBUF_LIBRARY"

#: ``enum form`` and ``struct row`` of the C file, which describes them.
_FORMS: Final = (
    "end", "string", "integer", "bool", "double", "bytes", "time", "quantity", "int_or_string", "any",
    "message", "last_message", "inlined", "inlined_key", "list", "map", "wrapper",
    "schema_or_bool", "schema_or_list",
)  # fmt: skip
_ROW: Final = struct.Struct("<IIHBB")
_SHARED_FORMS: Final = {"int32": "integer", "int64": "integer", "micro_time": "time"}
#: Names are compared 16 bytes at a time.
_NAME_PADDING: Final = bytes(16)
#: The offset, entry size and count of the section headers, which end a 64-bit ELF file.
_ELF_HEADER: Final = struct.Struct("<40xQ10xHH")
_OUTPUT_FULL: Final = -2
#: Each thread's output buffer. Larger objects get their own, and other threads run while they are converted.
_BUFFER_BYTES: Final = 128 << 10

log = logging.getLogger(__name__)


class Table(NamedTuple):
    """The rows of a message and of all messages below it, and the field names that they point into."""

    rows: bytes
    names: bytes


class _TableBuilder:
    """Lays out rows. A message's rows are reserved before they are filled, so types can be recursive."""

    def __init__(self) -> None:
        self.rows: list[bytes] = []
        self.names = bytearray()
        self._first_rows: dict[str, int] = {}

    def add_layout(
        self, layout: protobuf_table.Layout, definition: str = "", *, is_last: bool = False
    ) -> int:
        """Returns the index of the message's first row."""
        inlined_keys = [
            self._pack("inlined_key", 0, index, name)
            for index, inner_layout in enumerate(layout.inlined.values())
            for name in sorted(protobuf_table.field_names(inner_layout))
        ]
        first = len(self.rows)
        count = len(layout.rows) + len(inlined_keys) + len(layout.inlined)
        self.rows += [self._pack("end", 0, 0)] * (count + 1)
        if definition:
            self._first_rows[definition] = first
        own_rows = [
            self._field(row.number, row.type, row.name, is_last=is_last)
            for row in sorted(layout.rows, key=lambda row: row.name)
        ]
        inlined_rows = [
            self._pack("inlined", number, self.add_layout(inner_layout))
            for number, inner_layout in layout.inlined.items()
        ]
        self.rows[first : first + count] = [*own_rows, *inlined_keys, *inlined_rows]
        return first

    def _add_message(self, definition: str) -> int:
        if definition in self._first_rows:
            return self._first_rows[definition]
        if not protobuf_table.has_layout(definition):
            return self.add_layout(protobuf_table.Layout((), {}), definition)
        return self.add_layout(protobuf_table.layout(definition), definition)

    def _add_row(self, row: bytes) -> int:
        self.rows.append(row)
        return len(self.rows) - 1

    def _field(self, number: int, type_: schema.Type, name: str = "", *, is_last: bool = False) -> bytes:
        form, element, target = _SHARED_FORMS.get(type_.form, type_.form), type_.element, 0
        if type_.definition in schema.SCHEMA_UNIONS:
            form = "schema_or_bool" if type_.definition.endswith("OrBool") else "schema_or_list"
            target = self._add_message(schema.JSON_SCHEMA_PROPS)
        elif form == "object":
            form, target = "last_message" if is_last else "message", self._add_message(type_.definition)
        elif form == "map" and element is not None and element.form == "list":
            target = self._add_row(self._pack("wrapper", 2, self._add_row(self._field(1, element))))
        elif element is not None:
            target = self._add_row(self._field(2 if form == "map" else number, element))
        return self._pack(form, number, target, name)

    def _pack(self, form: str, number: int, target: int, name: str = "") -> bytes:
        offset = len(self.names)
        self.names += name.encode()
        return _ROW.pack(offset, target, number, len(self.names) - offset, _FORMS.index(form))


def compile_table(layout: protobuf_table.Layout) -> Table:
    """Returns the table for a top-level message. If it has one field, the rest of an object is not read."""
    builder = _TableBuilder()
    builder.add_layout(layout, is_last=len(layout.rows) == 1 and not layout.inlined)
    return Table(b"".join(builder.rows), bytes(builder.names) + _NAME_PADDING)


class _ThreadBuffer(threading.local):
    def __init__(self) -> None:
        array = ctypes.create_string_buffer(_BUFFER_BYTES)
        self.pointer_and_view = ctypes.byref(array), memoryview(array)


def _check_is_complete(path: Path) -> None:
    """Raises OSError for a truncated ELF file, because loading it would end the process with SIGBUS."""
    data = path.read_bytes()
    if len(data) >= _ELF_HEADER.size:
        offset, entry_size, count = _ELF_HEADER.unpack_from(data)
        if offset + entry_size * count <= len(data):
            return
    raise OSError("the file is incomplete")


class Library:
    """The loaded library. Raises: OSError or AttributeError if the file is not such a library."""

    def __init__(self, path: Path) -> None:
        _check_is_complete(path)
        # Getting the GIL back from a busy thread takes hundreds of times as long as converting a pod.
        self._call_with_gil = ctypes.PyDLL(str(path.absolute())).transcode
        self.call = ctypes.CDLL(str(path.absolute())).transcode
        self._buffer = _ThreadBuffer()

    def transcode(self, table: Table, text: bytes) -> bytes | None:
        """Returns the message for an object's JSON, or None if the library declines it."""
        rows, names = table
        output, view = self._buffer.pointer_and_view
        call = self._call_with_gil if len(text) <= _BUFFER_BYTES else self.call
        size = call(rows, names, text, len(text), output, _BUFFER_BYTES)
        if size == _OUTPUT_FULL:
            # A message is almost always shorter than its JSON. Python converts what is much longer.
            view = memoryview(bytearray(len(text) + _BUFFER_BYTES))
            output = ctypes.byref(ctypes.c_char.from_buffer(view))
            size = self.call(rows, names, text, len(text), output, len(view))
        return view[:size].tobytes() if size >= 0 else None


@cache
def load_library() -> Library | None:
    """Returns the library, or None if it is missing or unusable. The first call logs which it is."""
    configured_path = os.environ.get(LIBRARY_VARIABLE)
    path = Path(configured_path or Path(__file__).with_name(LIBRARY_NAME))
    if not configured_path and not os.path.exists(path):
        log.info("encoding protobuf in Python, because this installation has no native encoder")
        return None
    try:
        library = Library(path)
    except (OSError, AttributeError) as error:
        log.warning(
            "encoding protobuf in Python, which is slower, because %s cannot be loaded: %s", path, error
        )
        return None
    log.info("encoding protobuf with %s", path)
    return library
