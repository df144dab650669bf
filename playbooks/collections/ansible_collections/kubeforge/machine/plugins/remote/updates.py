"""Finds and installs the distribution's updates, and reports why the machine needs a reboot.

`selection` is `cluster` for the packages that the cluster runs on, `security` or `all`, or empty for none.
"""

from __future__ import annotations

import glob
import os
import re
import shutil
import subprocess
import time
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    etcdctl,
    packages,
    ready,
    running_code,
    systemd,
    unit,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

UNITS = {
    "etcd": re.compile(r"etcd(-server)?"),
    "haproxy": re.compile(r"haproxy"),
    "keepalived": re.compile(r"keepalived"),
    "containerd": re.compile(r"containerd|containerd\.io|moby-containerd"),
}
"""Which unit restarts for which packages."""
OTHERS = re.compile(r"runc|moby-runc|etcd-client|linux-image-.+")
LOADED_AT_BOOT = re.compile(r"linux-image-.+|(intel|amd64)-microcode")
UPGRADE = ("--only-upgrade", "--no-install-recommends")
_INSTALLATION = re.compile(r"^Inst (\S+) (?:\[(\S+)\] )?\((\S+)", re.MULTILINE)
_SECURITY_SOURCE = re.compile(r"^ +-?\d+ \S+ \S+-security/", re.MULTILINE)


def is_cluster_package(name: str) -> bool:
    return any(pattern.fullmatch(name) for pattern in (OTHERS, *UNITS.values()))


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    environment = dict(os.environ, LC_ALL="C.UTF-8")
    return subprocess.run(command, capture_output=True, errors="replace", check=False, env=environment)


def waiting_updates() -> dict[str, bool]:
    """Return the packages that have a newer version in apt's lists, and whether that is a security update.

    It is one if a security suite has any newer version, because a later one from elsewhere includes its fix.
    """
    if not _releases():
        return {}
    rows = _run("dpkg-query", "--show", "--showformat=${db:Status-Status} ${binary:Package}\n").stdout
    names = [row.split()[1] for row in rows.splitlines() if row.startswith("installed ")]
    policy = _run("apt-cache", "policy", *names)
    if policy.returncode:
        raise Failure(f"apt cannot read its package lists: {' '.join(policy.stderr.split())[:600]}")
    waiting = {}
    for block in re.split(r"^(?=\S)", policy.stdout, flags=re.MULTILINE):
        match = re.match(r"(\S+):\n +Installed: (\S+)\n +Candidate: (\S+)", block)
        if match and match[3] not in (match[2], "(none)"):
            # The versions are sorted, and the installed one is marked.
            waiting[match[1]] = bool(_SECURITY_SOURCE.search(block.partition("\n *** ")[0]))
    return waiting


def _releases() -> list[str]:
    return glob.glob(f"{packages.LISTS}/*Release")


def _simulate(*arguments: str) -> dict[str, dict[str, str]]:
    """Return the old and new version of each package that apt would install. Raises: Failure."""
    result = _run("apt-get", "--simulate", "--no-remove", *arguments)
    if result.returncode:
        reason = " ".join((result.stdout.partition("unmet dependencies:")[2] + result.stderr).split())
        raise Failure(f"apt cannot install the updates: {reason[:600]} (`apt-mark showhold` lists holds)")
    return {name: {"old": old, "new": new} for name, old, new in _INSTALLATION.findall(result.stdout)}


def _select(selection: str, waiting: dict[str, bool], held: list[str]) -> list[str]:
    # apt ignores the hold of a package that it is asked for by name, and then refuses the whole update.
    names = [name for name in waiting if name not in held]
    if selection == "all" and names:
        # This leaves out Ubuntu's phased updates, and those that would remove a package.
        upgrades = _simulate("upgrade", "--with-new-pkgs")
        return [name for name in names if waiting[name] or name in upgrades]
    if selection == "security":
        return [name for name in names if waiting[name]]
    return [name for name in names if selection == "cluster" and is_cluster_package(name)]


def units_to_restart(updated: list[str], units: list[str]) -> list[str]:
    """Return the units whose package is updated, or was updated by an interrupted run."""
    return [
        name
        for name in units
        if name in UNITS
        and (any(map(UNITS[name].fullmatch, updated)) or _program_of(name).endswith(running_code.DELETED))
    ]


def _program_of(name: str) -> str:
    """Return the path of a unit's running program, if that is the distribution's."""
    with suppress(OSError):
        path = os.readlink(f"{running_code.PROC}/{systemd.show(name).get('MainPID')}/exe")
        return path if path.startswith(running_code.SYSTEM_DIRECTORIES) else ""
    return ""


def _packages_in_use(names: list[str], paths: set[str]) -> list[str]:
    """Return the packages that have one of these files."""
    file_names = set(map(os.path.basename, paths))
    return [
        name
        for name in names
        if any(
            os.path.basename(path) in file_names and os.path.realpath(path) in paths
            for path in _run("dpkg-query", "--listfiles", name).stdout.splitlines()
        )
    ]


def restart_unit(name: str) -> None:
    """Restart a unit and wait for it. etcd is restarted only while all members are healthy.

    HAProxy is reloaded instead, which re-executes its master and keeps existing connections.
    """
    if name == "etcd":
        unit.wait_for_guard({"name": name, "guard": etcdctl.HEALTHY, "guard_timeout": 60})
    if error := systemd.systemctl("reload" if name == "haproxy" else "restart", name):
        raise Failure(f"{error}\n{systemd.journal(name)}".strip())


def _upgrade(names: list[str]) -> None:
    """apt marks a package that it is asked for as manually installed, so it would never be removed."""
    automatic = _run("apt-mark", "showauto", *names).stdout.split()
    with packages.transaction([]):
        try:
            packages.install(names, *UPGRADE)
        finally:
            if automatic:
                _run("apt-mark", "auto", *automatic)


def _refresh_lists() -> str:
    """Return why the lists could not be updated, if so. By default, apt ignores an unreachable mirror."""
    try:
        packages.update_lists("-o", "APT::Update::Error-Mode=any")
    except Failure as failure:
        return str(failure)
    return ""


def _inspect(selection: str, units: list[str]) -> dict[str, Any]:
    """Return the fields that `kubeforge.rollout.machine_updates.Report` describes."""
    is_interrupted = os.path.exists(packages.PENDING)
    waiting = waiting_updates() if shutil.which("apt-cache") else {}
    held = _run("apt-mark", "showhold").stdout.split() if waiting else []
    names = [] if is_interrupted else _select(selection, waiting, held)
    updates = _simulate("install", *UPGRADE, *names) if names else {}
    restarts = units_to_restart(list(updates), units) if selection else []
    in_use, has_kernel = running_code.code_in_use(), not running_code.is_container()
    for name in restarts:
        in_use.pop(_program_of(name), None)
    replaced = [path for path in in_use if path.endswith(running_code.DELETED)]
    changed_at = max(map(os.path.getctime, _releases()), default=time.time())
    return {
        "updates": updates,
        "waiting": waiting,
        "held": [name for name in held if name in waiting],
        "restarts": restarts,
        "is_interrupted": is_interrupted,
        "lists_age": time.time() - changed_at,
        "is_requested": running_code.is_requested(),
        "kernel": running_code.newer_kernel(os.uname().release) if has_kernel else "",
        "outdated": sorted({name for path in replaced for name in in_use[path]}),
        "loaded_at_boot": [name for name in updates if has_kernel and LOADED_AT_BOOT.fullmatch(name)],
        "in_use": _packages_in_use([name for name in updates if updates[name]["old"]], set(in_use)),
    }


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Install the selected updates, restart their units, and report on the machine as it was before.

    Check mode only reports. With `refreshes`, apt's lists are updated first, also in check mode.
    """
    if not check:
        packages.finish_interrupted_transaction()
    lists_problem = _refresh_lists() if params["refreshes"] else ""
    report = _inspect(params["selection"], params["units"])
    if report["updates"] and not check:
        if report["loaded_at_boot"]:
            running_code.request_reboot()  # A new build of a kernel can have the name of the running one.
        _upgrade([name for name, item in report["updates"].items() if item["old"]])
    if report["restarts"] and not check:
        for name in report["restarts"]:
            restart_unit(name)
        ready.wait_for_units({"names": report["restarts"], "timeout": 120})
    return report | {"changed": bool(report["updates"] or report["restarts"]), "lists_problem": lists_problem}
