"""Checks that no drop-in file overrides the settings of containerd that the cluster depends on."""

from __future__ import annotations

import glob
import json
import re
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import feature_checks, service_checks, systemd

DIRECTORY = "/etc/containerd"
_ESSENTIAL = {
    r".*\.runtimes\.runc\.options\.SystemdCgroup": "the cgroup driver",
    r".*\.(pinned_images\.sandbox|sandbox_image)": "the pause image",
    r".*\.registry\.config_path": "the registries' mirrors",
    r".*\.registry\.configs\..*\.auth\.(username|password)": "a registry's login",
}
_LINE = re.compile(r"^\s*(?:\[(?P<table>.+)\]|(?P<key>\w+) *= *(?P<value>.+?))\s*$", re.MULTILINE)


def _settings(text: str) -> dict[str, str]:
    """Read the values that have a line of their own. Python 3.10 has no TOML parser."""
    table, found = "", {}
    for line in _LINE.finditer(text):
        if line["table"]:
            table = re.sub("[\"']", "", line["table"])
            continue
        value = line["value"]
        is_escaped = value.startswith('"') and "\\" in value
        found[f"{table}.{line['key']}"] = (
            json.loads(value) if is_escaped else re.sub("^[\"']|[\"']$", "", value)
        )
    return found


def check_with(program: str, directory: str) -> None:
    """Raises: service_checks.Problem, which has no value, because one may be a password."""
    if not (drop_ins := ", ".join(sorted(glob.glob(f"{directory}/conf.d/*.toml")))):
        return
    command = [program, "--config", f"{directory}/config.toml", "config", "dump"]
    dump = subprocess.run(command, capture_output=True, errors="replace", check=False, timeout=60)
    if dump.returncode:
        reason = dump.stderr.strip().rpartition("\n")[2]
        raise service_checks.Problem(f"containerd cannot start again with {drop_ins}: {reason}")
    with open(f"{directory}/config.toml", encoding="utf-8") as file:
        wanted, effective = _settings(file.read()), _settings(dump.stdout)
    overridden = {
        f"{subject} ({key.rpartition('.')[2]})": None
        for key, value in wanted.items()
        for pattern, subject in _ESSENTIAL.items()
        if re.fullmatch(pattern, key) and effective.get(key) != value
    }
    if overridden:
        raise service_checks.Problem(f"{drop_ins} overrides {', '.join(overridden)}")


def check(machine: feature_checks.Machine, params: dict[str, Any]) -> None:
    """The check `services` reports a containerd that is not running."""
    if (pid := systemd.show("containerd").get("MainPID", "0")) != "0":
        check_with(f"/proc/{pid}/exe", DIRECTORY)
