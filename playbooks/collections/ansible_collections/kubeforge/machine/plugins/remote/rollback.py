"""Restores the release that this machine ran before."""

from __future__ import annotations

import contextlib
import os
import re
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    etcdctl,
    health,
    ready,
    releases,
    role_records,
    runtime,
    systemd,
    unit,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

TREE = f"{releases.ROOT}/venv/pyvenv.cfg"
READS = {
    "etcd": [],
    "gateway-haproxy": [],  # The gateway reloads it, which keeps the connections.
    "haproxy": ["/etc/haproxy/haproxy.cfg"],
    "keepalived": ["/etc/keepalived/keepalived.conf"],
    "containerd": ["/etc/containerd/config.toml"],
}
"""The files that each third-party unit reads. Our services run from TREE."""
UNITS = "/etc/systemd/system/"
API_SERVER = f"{UNITS}kube-apiserver.service"
ENCRYPTION = "--encryption-provider-config="
EMBEDDED = "--datastore=sqlite"
GATEWAY_KUBECONFIG = "/etc/kubernetes/gateway.conf"


def differs_from_saved_copy(path: str, kept: str) -> bool:
    """Return whether a file differs from its saved copy in content, mode or owner."""
    try:
        current_stat, saved_stat = os.stat(path), os.stat(kept)
        if (current_stat.st_mode, current_stat.st_uid, current_stat.st_gid) != (
            saved_stat.st_mode,
            saved_stat.st_uid,
            saved_stat.st_gid,
        ):
            return True
        with open(path, "rb") as current_file, open(kept, "rb") as saved_file:
            return current_file.read() != saved_file.read()
    except FileNotFoundError:
        return True


def read_text_or_empty(path: str) -> str:
    """Return a file's text, "" where there is none."""
    try:
        with open(path) as file:
            return file.read()
    except FileNotFoundError:
        return ""


def restore_saved_files(place: str, top: str = "") -> tuple[list[str], list[str]]:
    """Restore the saved files. Return their paths, and those that only the newer release has."""
    files = f"{place}/files"
    saved_paths = {
        os.path.join(directory, name).removeprefix(files)
        for directory, _, names in os.walk(files)
        for name in names
    }
    if API_SERVER in saved_paths and os.path.exists(f"{top}{API_SERVER}"):
        text = with_current_encryption_flags(
            read_text_or_empty(f"{files}{API_SERVER}"), read_text_or_empty(f"{top}{API_SERVER}")
        )
        with open(f"{files}{API_SERVER}", "w") as file:
            file.write(text)
    # An older etcd or containerd may not read the newer one's data, so those from release archives stay.
    retained_paths = {
        path
        for name in ("etcd", "containerd")
        if f"ExecStart={health.THIRD_PARTY}" in read_text_or_empty(f"{top}{UNITS}{name}.service")
        for path in (f"{UNITS}{name}.service", *READS[name])
    }
    changed_paths = sorted(
        path
        for path in saved_paths - retained_paths
        if differs_from_saved_copy(f"{top}{path}", f"{files}{path}")
    )
    newer_paths = [
        path for path in releases.release_file_paths(top) if path not in saved_paths | retained_paths
    ]
    if {*changed_paths, *newer_paths}.intersection(releases.CONTAINERD_PROXY):
        # A newer configuration makes containerd restart, also when an interrupted rollback is repeated.
        with contextlib.suppress(FileNotFoundError):
            os.utime(f"{top}{READS['containerd'][0]}")
    for path in changed_paths:
        releases.copy_file(f"{files}{path}", f"{top}{path}")
    return changed_paths, newer_paths


def with_current_encryption_flags(kept: str, now: str) -> str:
    """Return the API server's unit as it was, but able to read what was encrypted since."""
    flag = next((line for line in now.splitlines(True) if line.strip().startswith(ENCRYPTION)), "")
    if not flag or ENCRYPTION in kept:
        return kept
    text_before, start, flags = kept.partition("ExecStart=")
    program, end, text_after = flags.partition("\n")
    return f"{text_before}{start}{program}{end}{flag.rstrip().rstrip(chr(92)).rstrip()} \\\n{text_after}"


def remove_newer_release_files(paths: list[str]) -> None:
    """Remove the newer release's files, stopping its units first."""
    for path in paths:
        if path.startswith(UNITS) and path.count("/") == UNITS.count("/"):
            systemd.systemctl("disable", "--now", os.path.basename(path))
        os.unlink(path)


def units_that_can_start(names: list[str], top: str = "") -> list[str]:
    """Leave out the gateway if it has no credentials, because `gateway.node_selector` excluded the node."""
    has_gateway = os.path.exists(f"{top}{GATEWAY_KUBECONFIG}")
    return [name for name in names if has_gateway or name not in ("gateway", "gateway-haproxy")]


def restart_unit_if_changed(name: str) -> None:
    """Restart a unit if its files changed, and wait for it if others depend on it."""
    unit.run(
        {
            "name": name,
            "state": "started",
            "changed": False,
            "reads": READS.get(name, [TREE]),
            "reload": name == "haproxy",
            "rolling": name in ("etcd", "kube-apiserver"),
            "guard": etcdctl.HEALTHY if name == "etcd" else [],
            "guard_timeout": 60,
        },
        False,
    )


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Restore files and services, restart and wait, and only then delete the saved release."""
    current_release, names = releases.current_release(), releases.saved_release_names()
    # An upgrade that has failed before it saved this release leaves an even older one.
    if not names or params.get("release", "") not in ("", names[0]):
        return {"changed": False, "release": current_release}
    # During an unfinished upgrade, the saved release is the one still recorded as current.
    name = names[0]
    if re.match(r"0\.[1-6]\.", name):
        raise Failure(f"cannot roll back to {name}, because it is older than 0.7.0; stay on this release")
    release_dir = f"{releases.ROOT}/releases/{name}"
    if EMBEDDED in read_text_or_empty(
        f"{release_dir}/files{API_SERVER}"
    ) and EMBEDDED not in read_text_or_empty(API_SERVER):
        raise Failure(
            f"the data has moved to etcd since release {name}, which would use its outdated SQLite data"
        )
    services = os.readlink(f"{release_dir}/venv") if os.path.islink(f"{release_dir}/venv") else ""
    if services and not os.path.exists(f"{services}/pyvenv.cfg"):
        raise Failure(
            f"the services of release {name} are missing in {services}, so this machine cannot return "
            "to it; stay on the current release, or remove the machine first"
        )
    if not check:
        role_records.forget_files()
        _, newer_files = restore_saved_files(release_dir)
        remove_newer_release_files(newer_files)
        if services:
            runtime.activate_services_tree(releases.ROOT, services)
        systemd.systemctl("daemon-reload")
        units = [
            unit_name
            for unit_name in units_that_can_start(params["units"])
            if systemd.show(unit_name).get("LoadState") != "not-found"
        ]
        for unit_name in units:
            restart_unit_if_changed(unit_name)
        ready.wait_for_units({"names": units, "timeout": 120})
        releases.write_identity(releases.read_identity() | {"release": name})
        releases.delete_saved_releases(name)
    return {"changed": True, "release": name, "diff": {"prepared": f"release {current_release} -> {name}\n"}}
