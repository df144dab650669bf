"""Descriptors of memory and processes, also in a Python that was built for an old glibc, as conda's is."""

import os
lazy import ctypes

#: The system call has this number on every architecture. glibc has a function for it only since 2.36.
_PIDFD_OPEN = 434
_MFD_CLOEXEC = 1


def open_memory(name: str) -> int:
    """Returns the descriptor of a new file that exists only in memory.

    Raises: OSError.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    return _call_libc("memfd_create", name.encode(), _MFD_CLOEXEC)


def open_process(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process has exited.

    Raises: OSError.
    """
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call_libc("syscall", _PIDFD_OPEN, pid, 0)


def _call_libc(function: str, *arguments: bytes | int) -> int:
    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
