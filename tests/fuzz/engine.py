"""A coverage-guided mutation fuzzer on `sys.monitoring`, because atheris has no build for Python 3.15.

An input joins the corpus if it takes a branch that none took before. Each branch is reported only once, so
code that has been covered runs at full speed.
"""

import hashlib
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import CodeType

MAX_BYTES = 4096
_TOOL = 4
_BOUNDARIES = (b"\0", b"\x7f", b"\x80", b"\xff", b"\xff" * 4, b"\0" * 4, b"-1", b"9" * 20, b"1e999")


class Coverage:
    """Counts the functions and branches reached below `root`. Their constants become `words`."""

    def __init__(self, root: Path) -> None:
        self.count, self.words, self._root = 0, list(_BOUNDARIES), str(root)
        monitoring, events = sys.monitoring, sys.monitoring.events
        monitoring.use_tool_id(_TOOL, "fuzz")
        monitoring.register_callback(_TOOL, events.PY_START, self._on_start)
        for event in (events.BRANCH_LEFT, events.BRANCH_RIGHT):
            monitoring.register_callback(_TOOL, event, self._on_branch)
        monitoring.set_events(_TOOL, events.PY_START | events.BRANCH_LEFT | events.BRANCH_RIGHT)

    def _on_start(self, code: CodeType, offset: int) -> object:
        if code.co_filename.startswith(self._root):
            self.words += (word for word in _words(code.co_consts) if 0 < len(word) <= 32)
        return self._on_branch(code)

    def _on_branch(self, code: CodeType, *offsets: int) -> object:
        self.count += code.co_filename.startswith(self._root)
        return sys.monitoring.DISABLE


def _words(constant: object) -> Iterator[bytes]:
    if isinstance(constant, tuple | frozenset):
        for item in constant:
            yield from _words(item)
    elif isinstance(constant, str):
        yield constant.encode(errors="replace")
    elif isinstance(constant, bytes):
        yield constant


def mutate(rng: random.Random, corpus: Sequence[bytes], words: Sequence[bytes]) -> bytes:
    data = bytearray(rng.choice(corpus))
    for _ in range(rng.choice((1, 1, 2, 4, 8))):
        start, other = rng.randint(0, len(data)), rng.choice(corpus)
        end, offset = start + rng.choice((1, 1, 2, 4, 16, 64)), rng.randint(0, len(other))
        flipped = bytes(byte ^ 1 << rng.randrange(8) for byte in data[start : start + 1])
        spliced = other[offset : offset + rng.randint(1, 64)]
        part = rng.choice((b"", flipped, rng.randbytes(1), rng.choice(words), spliced, data[start:end] * 2))
        data[start : rng.choice((start, end, start + len(part)))] = part
    return bytes(data[:MAX_BYTES])


def run(target: Callable[[bytes], None], directory: Path, root: Path, seconds: float) -> int:
    """Mutates the inputs in `directory`, and adds those that reach new code. Returns the number of runs."""
    coverage, rng = Coverage(root), random.Random()
    corpus = [path.read_bytes() for path in sorted(directory.iterdir())] or [b""]
    for data in corpus:
        target(data)
    runs, deadline = len(corpus), time.monotonic() + seconds
    while time.monotonic() < deadline:
        data, before = mutate(rng, corpus, coverage.words), coverage.count
        target(data)
        runs += 1
        if coverage.count > before:
            corpus.append(data)
            (directory / hashlib.sha256(data).hexdigest()[:16]).write_bytes(data)
    print(f"{coverage.count} functions and branches, {len(corpus)} inputs")
    return runs
