"""Removes the Python interpreter from this process's visible command line.

Tools such as ``pidof``, and checks written for upstream's binaries, read only the first word of ``python3
/usr/bin/kubelet``.
"""

import ctypes
import itertools
import os
import re
from typing import Final

_PR_SET_MM: Final = 35
_PR_SET_MM_ARG_END: Final = 9
#: The interpreter's options without a value. Installed programs start with `python3 -I`.
_INTERPRETER_OPTIONS: Final = re.compile(rb"-[BEIOPSbsu]+")


def without_interpreter(argv: list[bytes]) -> list[bytes]:
    """Drops the interpreter from a command line that runs a script file."""
    if not os.path.basename(argv[0]).startswith(b"python"):
        return argv
    remaining_args = list(itertools.dropwhile(_INTERPRETER_OPTIONS.fullmatch, argv[1:]))
    return remaining_args if remaining_args and not remaining_args[0].startswith(b"-") else argv


def hide_interpreter() -> None:
    """Rewrites the argument memory from which the kernel reads /proc/self/cmdline.

    Source: proc(5) (cmdline, stat), prctl(2).
    """
    with open("/proc/self/cmdline", "rb") as stream:
        text = stream.read()
    argv = text.rstrip(b"\0").split(b"\0")
    cmdline = b"\0".join(without_interpreter(argv)) + b"\0"
    with open("/proc/self/stat", encoding="ascii", errors="replace") as stat:
        # Skip the second field, the command name, which can contain any character.
        fields = stat.read().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    if not start or end - start != len(text) or len(cmdline) >= len(text):
        return
    ctypes.memmove(start, cmdline.ljust(len(text), b"\0"), len(text))
    # Without the permission for this, the command line ends in empty arguments.
    arguments = (_PR_SET_MM_ARG_END, start + len(cmdline), 0, 0)
    ctypes.CDLL(None).prctl(_PR_SET_MM, *map(ctypes.c_ulong, arguments))
