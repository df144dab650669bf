"""Takes away this process's ability to use the network and to write files. None of it needs root.

An audit hook covers Python's sockets on every system, which is why the rehearsal does not use uvloop. On
Linux, a seccomp filter also covers compiled libraries.

Source: seccomp(2), prctl(2), docs.python.org/3/library/audit_events.html.
"""

import ctypes
import errno
import platform
import resource
import struct
import sys
from typing import Any, Final

_FORBIDDEN_EVENTS: Final = frozenset(
    {
        *("socket.bind", "socket.connect", "socket.sendmsg", "socket.sendto"),
        *("socket.getaddrinfo", "socket.gethostbyaddr", "socket.gethostbyname", "socket.getnameinfo"),
        *("os.exec", "os.posix_spawn", "os.system", "subprocess.Popen"),
    }
)
_SOCKET_SYSCALLS: Final = {"x86_64": (0xC000003E, 41), "aarch64": (0xC00000B7, 198)}
"""The audit architecture and the number of socket(2)."""
_PR_SET_DUMPABLE, _PR_SET_SECCOMP, _PR_SET_NO_NEW_PRIVS = 4, 22, 38
_SECCOMP_MODE_FILTER: Final = 2
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _DENY = 0x7FFF0000, 0x00050000 | errno.EPERM


def forbid_core_dumps() -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.platform == "linux":
        # The limit does not apply to a core_pattern that is a pipe, as with systemd-coredump.
        _prctl(_PR_SET_DUMPABLE, 0)


def deny_network_and_file_writes() -> None:
    """Makes connections and writes to files fail with OSError from now on. Call it before threads start."""
    sys.dont_write_bytecode = True
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
    if sys.platform == "linux" and platform.machine() in _SOCKET_SYSCALLS:
        _forbid_socket_syscall(*_SOCKET_SYSCALLS[platform.machine()])
    sys.addaudithook(_deny_network_audit_hook)


def _deny_network_audit_hook(event: str, _: tuple[Any, ...]) -> None:
    if event in _FORBIDDEN_EVENTS:
        raise PermissionError(errno.EPERM, "the rehearsal has no network")


def _forbid_socket_syscall(architecture: int, number: int) -> None:
    """Installs the filter. Where the kernel or an emulator rejects it, the audit hook still applies."""
    instructions = (
        (_LOAD, 0, 0, 4),  # seccomp_data.arch
        (_JUMP_IF_EQUAL, 0, 3, architecture),
        (_LOAD, 0, 0, 0),  # seccomp_data.nr
        (_JUMP_IF_EQUAL, 0, 1, number),
        (_RETURN, 0, 0, _DENY),
        (_RETURN, 0, 0, _ALLOW),
    )
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    bpf_program = ctypes.create_string_buffer(struct.pack("HP", len(instructions), ctypes.addressof(code)))
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, ctypes.addressof(bpf_program))


def _prctl(option: int, arg2: int, arg3: int = 0) -> None:
    ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (arg2, arg3, 0, 0)))
