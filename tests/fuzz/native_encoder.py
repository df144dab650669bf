"""Fuzzes the native protobuf encoder under AddressSanitizer and UndefinedBehaviorSanitizer.

    python -m tests.fuzz.native_encoder [--seed N] [--objects N] [--portable]

It mutates the JSON of random objects of every message type. Each buffer is a separate allocation of the exact
size, and some output buffers are too small. Whatever the encoder accepts must also equal the Python encoder's
result, if it is JSON as the API server writes it. The same arguments give the same inputs. It needs gcc.
"""

import argparse
import contextlib
import ctypes
import os
import random
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.api import field_tags, protobuf_encoder, protobuf_native, protobuf_table, schema
from kubeforge.software.bundle import native_encoder
from tests.support import typed_objects

MUTANTS_PER_OBJECT = 40
#: c2x is the name of C23 that GCC 13 on the Ubuntu runners knows too.
_FLAGS = (
    *("-std=c2x", "-O1", "-g", "-shared", "-fPIC", "-Wall", "-Wextra", "-Wconversion", "-Werror"),
    *("-fsanitize=address,undefined", "-fno-sanitize-recover=all"),
)
_TOKENS = (
    *(bytes([byte]) for byte in b'"\\{}[],:-.=09eZ \x00\xff\xe2'),
    *(b"null", b"true", b"false", b'""', b"{}", b"[]", b"\\u", b"\\u00e9", b"\\u20AC", b"\\ud800"),
    *(b"\xe2\x80", b"9" * 20, b"1e400", b"02-29", b".000001", b'{"not":' * 400, b"[" * 400),
)
_libc = ctypes.CDLL(None)
_libc.malloc.restype, _libc.malloc.argtypes = ctypes.c_void_p, [ctypes.c_size_t]
_libc.free.restype, _libc.free.argtypes = None, [ctypes.c_void_p]


@contextlib.contextmanager
def exact_copy(data: bytes) -> Iterator[ctypes.c_char_p]:
    """Python's bytes have a header and a terminator, which would hide small overruns."""
    address = _libc.malloc(len(data))
    ctypes.memmove(address, data, len(data))
    yield ctypes.c_char_p(address)
    _libc.free(address)


def mutate(text: bytes, rng: random.Random) -> bytes:
    for _ in range(rng.choice((1, 1, 1, 2, 4))):
        start, other = rng.randrange(len(text) + 1), rng.randrange(len(text) + 1)
        replacement = rng.choice(
            (b"", rng.choice(_TOKENS), rng.randbytes(1), b"%d" % rng.randrange(10), text[other : other + 30])
        )
        end = len(text) if rng.random() < 0.15 else start + rng.choice((0, 1, 1, len(replacement), 8))
        text = text[:start] + replacement + text[end:]
    return text


def is_canonical(text: bytes) -> bool:
    try:
        return msgspec.json.encode(msgspec.json.decode(text)) == text
    except ValueError, RecursionError:
        return False


def fuzz_type(library: protobuf_native.Library, definition: str, rng: random.Random, counts: Counter) -> None:
    """Runs one random object and its mutants."""
    table = protobuf_native.compile_table(protobuf_table.layout(definition))
    encode = protobuf_encoder.message_encoder(definition)
    obj = typed_objects.random_value(schema.type_of(definition), rng, rng.randrange(5))
    original = msgspec.json.encode(obj)
    expected = encode(obj)
    with exact_copy(table.rows) as rows, exact_copy(table.names) as names:

        def run(text: bytes, capacity: int) -> bytes | None:
            counts["inputs"] += 1
            with exact_copy(text) as source, exact_copy(bytes(capacity)) as output:
                size = library.call(rows, names, source, len(text), output, capacity)
                return ctypes.string_at(output, size) if size >= 0 else None

        assert run(original, len(expected)) == expected, (definition, original)
        for capacity in rng.sample(range(len(expected)), min(len(expected), 10)):
            assert run(original, capacity) is None, (definition, original, capacity)
        for _ in range(MUTANTS_PER_OBJECT):
            text = mutate(original, rng)
            message = run(text, rng.choice((2 * len(text), len(expected))))
            if message is not None and is_canonical(text):
                counts["mutants that were compared"] += 1
                assert message == encode(msgspec.json.decode(text)), (definition, text)


def fuzz(path: Path, seed: int, objects: int) -> None:
    library, rng, counts = protobuf_native.Library(path), random.Random(seed), Counter[str]()
    definitions = sorted(
        name
        for name in field_tags.protobuf_field_numbers().keys() & schema.definitions().keys()
        if schema.type_of(name).form == "object" and name not in schema.SCHEMA_UNIONS
    )
    # These have the rare forms.
    definitions += [schema.JSON_SCHEMA_PROPS, schema.OBJECT_META, "io.k8s.api.core.v1.Secret"] * 60
    for index in range(objects):
        fuzz_type(library, definitions[index % len(definitions)], rng, counts)
    print(f"No findings with seed {seed}:", ", ".join(f"{count} {name}" for name, count in counts.items()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--objects", type=int, default=10_000)
    parser.add_argument("--portable", action="store_true", help="fuzz the code for CPUs other than x86-64")
    parser.add_argument("--library", type=Path, help="fuzz this build in this process")
    options = parser.parse_args()
    if options.library:
        fuzz(options.library, options.seed, options.objects)
        return 0
    with tempfile.TemporaryDirectory() as directory:
        library = f"{directory}/library.so"
        portable = ["-U__SSE2__"] if options.portable else []
        subprocess.run(["gcc", *_FLAGS, *portable, "-o", library, native_encoder.SOURCE], check=True)
        runtime = subprocess.check_output(["gcc", "-print-file-name=libasan.so"], text=True).strip()
        # Python does not free everything when it exits, and the library allocates nothing.
        environment = os.environ | {"LD_PRELOAD": runtime, "ASAN_OPTIONS": "detect_leaks=0"}
        command = [sys.executable, "-m", __spec__.name, *sys.argv[1:], "--library", library]
        return subprocess.run(command, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
