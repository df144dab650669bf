"""What others see of this process's command line.

A program in Python runs as ``python3 /usr/bin/kubelet --config=…``: tools that look for a process by its name
(``pidof``, checks written for upstream's binaries) read the first word only.
"""

from __future__ import annotations

import ctypes
import os
from typing import Final

_PR_SET_MM: Final = 35
_PR_SET_MM_ARG_END: Final = 9


def without_interpreter(words: list[bytes]) -> list[bytes]:
    """The program with its arguments; all ``words`` where Python was not started for a program file."""
    called_python = os.path.basename(words[0]).startswith(b"python")
    return words[1:] if called_python and len(words) > 1 and not words[1].startswith(b"-") else words


def hide_interpreter() -> None:
    """Takes Python out of this process's command line, in the memory where the kernel finds it.

    Source: proc(5) (cmdline, stat), prctl(2).
    """
    with open("/proc/self/cmdline", "rb") as stream:
        text = stream.read()
    words = text.rstrip(b"\0").split(b"\0")
    shown = b"\0".join(without_interpreter(words)) + b"\0"
    with open("/proc/self/stat", encoding="ascii", errors="replace") as stat:
        # The fields from the third on: the second may hold anything.
        fields = stat.read().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    if not start or end - start != len(text) or len(shown) >= len(text):
        return
    ctypes.memmove(start, shown.ljust(len(text), b"\0"), len(text))
    # Without the right to do this, empty words are left at the end.
    arguments = (_PR_SET_MM_ARG_END, start + len(shown), 0, 0)
    ctypes.CDLL(None).prctl(_PR_SET_MM, *map(ctypes.c_ulong, arguments))
