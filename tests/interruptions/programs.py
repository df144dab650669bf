"""Runs the collection's programs on a stand-in machine, in a thread whose root directory is that machine's.

The programs in `REAL` run unchanged, except that their subprocesses and their clock are replaced.
"""

import ctypes
import errno
import importlib
import json
import os
import pkgutil
import shutil
import subprocess
import sys
import threading
import time
import types
from concurrent import futures
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins import remote
from ansible_collections.kubeforge.machine.plugins.plugin_utils import replies
from ansible_collections.kubeforge.machine.plugins.remote import health, service_checks
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.interruptions import processes
from tests.interruptions.machines import Machine

REAL = (
    *("datastore", "drift", "files", "identity", "network_plugin", "prune"),
    *("ready", "restart", "rollout", "unit", "users"),
)
_DEBIAN = {"system": "debian", "release": "12", "architecture": "x86_64", "memory": 1 << 32, "systemd": 252}
FACTS = replies.accept("facts", {"ansible_facts": {"kubeforge_machine": _DEBIAN}})
MODULES = {
    module.name: importlib.import_module(f"{remote.__name__}.{module.name}")
    for module in pkgutil.iter_modules(remote.__path__)
}
_real_rollback = MODULES["rollback"].run
_CLONE_FS = 0x200
_UNCONFINED = ("os.kill", "os.killpg", "socket.__new__", "subprocess.Popen")
_AUDITED_EVENTS = frozenset(
    ("os.mkdir", "os.remove", "os.rename", "os.rmdir", "shutil.copyfile", *_UNCONFINED)
)
_here = threading.local()


def run(
    machine: Machine, program: str, params: dict[str, Any], *, check: bool
) -> tuple[dict[str, Any], bool]:
    """Return a program's reply, and whether it has changed a file."""

    def run_in_chroot() -> tuple[dict[str, Any], bool]:
        if processes.LIBC.unshare(_CLONE_FS):
            raise OSError(ctypes.get_errno(), "unshare has failed")
        os.chroot(machine.root)
        os.chdir("/")
        _here.machine, _here.has_changed, _here.slept = Machine(Path("/"), machine.name), False, 0.0
        try:
            reply = MODULES[program].run(json.loads(json.dumps(params, default=str)), check)
        except (Failure, OSError) as error:
            reply = {"failed": True, "msg": str(error)}
        return reply, _here.has_changed

    with futures.ThreadPoolExecutor(1) as pool:
        return pool.submit(run_in_chroot).result()


def install(patch: pytest.MonkeyPatch) -> None:
    """Replace what a directory cannot do. Call this only in a forked process."""
    clock = {"time": _now, "monotonic": _now, "sleep": _sleep}
    for name, module in MODULES.items():
        for library, replacements in ((subprocess, {"run": _run_subprocess}), (time, clock)):
            if getattr(module, library.__name__, None) is library:
                patch.setattr(module, library.__name__, types.SimpleNamespace(**vars(library) | replacements))
        if name not in REAL and hasattr(module, "run"):
            patch.setattr(module, "run", STAND_INS.get(name, lambda params, check: {"changed": False}))
    patch.setattr(health, "probe_service", lambda name, rollout: "")
    patch.setattr(health, "can_read_secrets", lambda rollout: False)
    patch.setattr(health, "_check_eviction_thresholds", lambda: None)
    patch.setattr(MODULES["safe_remove"], "_mount_id", lambda descriptor: 0)
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple) -> None:
    """Note changes, and refuse what a chroot does not confine."""
    if event not in _AUDITED_EVENTS or not hasattr(_here, "machine"):
        return
    if event in _UNCONFINED:
        raise OSError(errno.EPROTONOSUPPORT, f"a stand-in machine has no {event}")
    # The event comes before the call, which may then find nothing to do.
    _here.has_changed |= os.path.lexists(arguments[0]) != (event == "os.mkdir")


def _now() -> float:
    return time.time() + _here.slept


def _sleep(seconds: float) -> None:
    _here.slept += seconds


def _run_subprocess(command: list[str], **options: Any) -> subprocess.CompletedProcess:
    machine, code, output, name = _here.machine, 0, "", command[-1]
    users, groups = machine.read("etc/passwd").splitlines(), machine.read("etc/group").splitlines()
    if command[0] == "systemctl":
        code, output = machine.systemctl(*command[1:])
    elif command[0] in ("useradd", "userdel", "groupadd"):
        names = {line.split(":")[0] for line in users[1:]}
        names = {"useradd": names | {name}, "userdel": names - {name}, "groupadd": names}[command[0]]
        ids = {user: 1000 + sum(user.encode()) for user in sorted(names)}
        users[1:] = [f"{user}:x:{number}:{number}::/nonexistent:/" for user, number in ids.items()]
        groups[1:] = [f"kubernetes:x:999:{','.join(ids)}", *(f"{user}:x:{ids[user]}:" for user in ids)]
        machine.write("etc/passwd", "\n".join([*users, ""]))
        machine.write("etc/group", "\n".join([*groups, ""]))
    text = output if options.get("text") or options.get("errors") else output.encode()
    return subprocess.CompletedProcess(command, code, text, text)


def _install_services(params: dict[str, Any], check: bool) -> dict[str, Any]:
    path, release = "opt/kubeforge/venv/pyvenv.cfg", Path(params["bundle"]).name
    is_changed = _here.machine.read(path) != release
    if is_changed and not check:
        _here.machine.write(path, release)
    return {"changed": is_changed}


def _roll_back(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """The stand-in for the services is not part of a saved release."""
    for name in MODULES["releases"].saved_release_names()[:1]:
        if params.get("release") in ("", name):
            _install_services({"bundle": name}, check)
    return _real_rollback(params, check)


def _reset(params: dict[str, Any], check: bool) -> dict[str, Any]:
    directories = [f"/{name}" for name in ("etc", "opt", "run", "var")]
    directories = MODULES["reset"].without_kept(directories, [*params["kept"], "/var/backups"])
    for path in map(Path, directories):
        shutil.rmtree(path, ignore_errors=True) if path.is_dir() else path.unlink(missing_ok=True)
    _here.machine.create()
    return {"changed": True}


def _check_functions(params: dict[str, Any], check: bool) -> dict[str, Any]:
    machine, running = _here.machine, _here.machine.running()
    services = {
        unit: {
            "running": unit in running,
            "problem": "" if unit in running else "it is not running",
            "functions": {"node-ports": machine.problem(unit)} if unit == "kube-proxy" else {},
            "uptime": 60,
        }
        for unit in params["units"]
        if machine.unit_files(unit)
    }
    return {"services": services, "half_changed": service_checks._has_unfinished_rollout(), "slowdown": 1}


STAND_INS = {
    "facts": lambda params, check: FACTS,
    "function_checks": _check_functions,
    "interface": lambda params, check: {"changed": False, "name": "eth0", "observed": {"name": "eth0"}},
    "reset": _reset,
    "rollback": _roll_back,
    "runtime": _install_services,
    "updates": lambda params, check: {"is_requested": os.path.exists("/run/reboot-required")},
}
"""Every other program that is not in `REAL` does nothing."""
