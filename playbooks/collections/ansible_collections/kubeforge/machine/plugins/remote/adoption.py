"""Hands a machine's components over from kubeadm's static pods and units to ours, and back."""

from __future__ import annotations

import fcntl
import glob
import os
import pwd
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    adoption_files,
    atomic_write,
    command,
    etcdctl,
    health,
    proxy_ports,
    releases,
    reset,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

DATA = "/var/lib/etcd"
_MASK = b"# Written by KubeForge to disable the previous installer's drop-in of this name.\n"
_HANDOVER = "kubeforge-proxy-handover"
_PROXY_CGROUPS = "$(pgrep -x kube-proxy | sed 's|.*|/proc/&/cgroup|')"
_PROXY_POD = f"grep -Ls /kube-proxy.service {_PROXY_CGROUPS} </dev/null | grep -q /proc"
"""A shell condition: a kube-proxy runs outside our unit."""
_USERS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


def _wait_until_no_problem(problem: Callable[[], str]) -> None:
    deadline = time.monotonic() + health.DEADLINE
    while reason := problem():
        if time.monotonic() > deadline:
            raise Failure(f"{reason} after {health.DEADLINE:.0f} s")
        time.sleep(health.POLL)


def _systemctl(*arguments: str) -> None:
    if failure := systemd.systemctl(*arguments):
        raise Failure(failure)


def _is_listening(name: str) -> bool:
    """Return whether a process of this name has a TCP port. An etcd on other ports is not the cluster's."""
    argv = ["ss", "-Hltnp", *(["sport = :2380"] if name == "etcd" else [])]
    return f'(("{name[:15]}",' in subprocess.check_output(argv, text=True)


def _quorum_risk_reason(params: dict[str, Any]) -> str:
    """Return why stopping this member would risk the quorum, or ""."""
    if not _is_listening("etcd"):
        return ""
    for member in params["members"]:
        try:
            etcdctl.etcdctl("get", "health", "--command-timeout=3s", endpoints=[member])
        except Failure:
            return f"etcd was not stopped, because the member {member} is unhealthy"
    return ""


def _data_in_use_reason() -> str:
    with open(f"{DATA}/member/snap/db", "rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return "the previous etcd still has its data open"
    return ""


def _chown_etcd_data(uid: int, gid: int) -> None:
    for directory, _, names in os.walk(os.path.realpath(DATA)):
        for path in (directory, *(os.path.join(directory, name) for name in names)):
            os.lchown(path, uid, gid)


def _mask_drop_ins(name: str) -> None:
    """Disable the drop-ins that would override our command, such as 10-kubeadm.conf."""
    for root in ("/lib", "/usr/lib", "/usr/local/lib", "/etc"):
        for path in glob.glob(f"{root}/systemd/system/{name}.service.d/*.conf"):
            if b"ExecStart=" in (undo.read_file_if_exists(path) or b""):
                os.makedirs(f"{command.UNITS}/{name}.service.d", exist_ok=True)
                atomic_write.write(
                    f"{command.UNITS}/{name}.service.d/{os.path.basename(path)}", _MASK, mode=0o644
                )


def _has_proxy_pod() -> bool:
    return subprocess.run(["sh", "-c", _PROXY_POD], check=False).returncode == 0


def _start_proxy_handover(script: str) -> None:
    """Run a script in the background. Only one kube-proxy can have the ports that load balancers check, so
    the switch must not wait for the admin host.
    """
    systemd.systemctl("stop", _HANDOVER)
    options = ("--quiet", "--collect", f"--unit={_HANDOVER}", "--property=RuntimeMaxSec=600")
    subprocess.run(["systemd-run", *options, "sh", "-c", script], check=True)


def await_pod_exit() -> None:
    health.validate_service_config("kube-proxy")
    _systemctl("daemon-reload")
    _start_proxy_handover(f"while {_PROXY_POD}; do sleep 0.05; done; systemctl start --no-block kube-proxy")


def await_pod_start() -> None:
    proxy_ports.record()
    # Ours is killed, because upstream's retries a port that is in use only at its next full sync.
    stop = "systemctl stop --no-block kube-proxy; systemctl kill --signal=KILL kube-proxy"
    _start_proxy_handover(f"until {_PROXY_POD}; do sleep 0.05; done; {stop}")


def _is_kubeforge_unit(name: str) -> bool:
    argv = command.read_unit_command(name).words
    return bool(argv) and argv[0].startswith(health.SERVICES)


def take_over_component(name: str, params: dict[str, Any]) -> None:
    """Stop the previous component and start our unit, whose files are in place."""
    # systemd provides the controller manager's key only while it runs, and kube-proxy is already validated.
    if name not in ("kube-controller-manager", "kube-proxy"):
        health.validate_service_config(name)
    if name == "etcd":
        _wait_until_no_problem(lambda: _quorum_risk_reason(params))
    _mask_drop_ins(name)
    _systemctl("reenable", name)
    if name == "kube-proxy":
        _wait_until_no_problem(lambda: "the pod of kube-proxy still runs" if _has_proxy_pod() else "")
        systemd.systemctl("stop", _HANDOVER)
    else:
        _systemctl("stop", name)
        with suppress(FileNotFoundError):
            os.unlink(adoption_files.static_pod_manifest_path(name))
        _wait_until_no_problem(lambda: f"the previous {name} still runs" if _is_listening(name) else "")
    if name == "etcd":
        _wait_until_no_problem(_data_in_use_reason)
        _chown_etcd_data(pwd.getpwnam("etcd").pw_uid, pwd.getpwnam("etcd").pw_gid)
    _systemctl("start", "--no-block", name)
    health.wait_until_healthy([name], params, health.STABLE)


def restore_component(name: str, params: dict[str, Any]) -> None:
    """Stop our unit and start the previous component. kube-proxy's pod comes from its DaemonSet."""
    if name == "etcd":
        _wait_until_no_problem(lambda: _quorum_risk_reason(params))
    elif name == "kube-proxy":
        _wait_until_no_problem(lambda: "" if _has_proxy_pod() else "the pod of kube-proxy has not started")
    # The kubelet creates a static pod's mirror pod before it starts the containers. An API server without
    # etcd would keep it waiting for minutes, whereas it goes on at once if the connection is refused.
    is_last_member = name == "etcd" and not params["members"] and adoption_files.was_static_pod(name)
    pauses_api = is_last_member and _is_kubeforge_unit("kube-apiserver")
    try:
        if pauses_api:
            _systemctl("stop", "kube-apiserver")
        _switch_back_to_previous(name)
        wait_for_component(name, params)
    finally:
        if pauses_api:
            _systemctl("start", "--no-block", "kube-apiserver")
    if pauses_api:
        health.wait_until_healthy(["kube-apiserver"], params)
    if name == "kube-proxy":
        systemd.systemctl("stop", _HANDOVER)
        proxy_ports.reopen()


def _switch_back_to_previous(name: str) -> None:
    if _is_kubeforge_unit(name):
        _systemctl("disable", "--now", name)
        systemd.systemctl("reset-failed", name)
    if name == "etcd":
        _chown_etcd_data(*adoption_files.saved_directory_attributes()[DATA][:2])
    adoption_files.restore(name)
    _systemctl("daemon-reload")
    if name != "kube-proxy" and not adoption_files.was_static_pod(name):
        _systemctl("enable", "--now", name)


def wait_for_component(name: str, params: dict[str, Any]) -> None:
    _wait_until_no_problem(
        lambda: (
            health.probe_service(name, params)
            if _is_listening(name)
            else f"the previous {name} has not started"
        )
    )


def save_original_files(etcd_data: str) -> None:
    """Save the files that will be replaced. If etcd's data is elsewhere, link to it from the usual path."""
    if etcd_data and not os.path.islink(DATA):
        with suppress(FileNotFoundError):
            os.rmdir(DATA)
        os.symlink(etcd_data, DATA)
    adoption_files.save()


def remove_installed_files(top: str = "") -> None:
    managed_paths = [path for path in releases.release_file_paths(top) if path not in releases.UNSIGNED]
    managed_paths += [
        "/etc/kubernetes/pki/adopted",
        "/etc/kubeforge",
        "/etc/kubeforge-cas",
        releases.ROOT,
        "/var/lib/kube-apiserver",
        "/var/lib/kubeforge/kube-apiserver",  # It records that the datastore had data.
    ]
    for path in managed_paths:
        reset.remove_paths(reset.path_or_linked_entries(top + path, reset.LINKED.get(path, ())))


def uninstall_kubeforge(etcd_data: str) -> None:
    """Uninstall KubeForge from a machine that runs its previous components again. Packages stay."""
    if not adoption_files.is_saved():
        return
    systemd.systemctl("disable", "--now", "kubeforge-firewall")
    adoption_files.restore_shared_files()
    remove_installed_files()
    for user in _USERS:
        subprocess.run(["userdel", user], capture_output=True, check=False)  # only the control plane has them
    _systemctl("daemon-reload")
    adoption_files.discard_saved_files()
    if etcd_data and os.path.islink(DATA):
        os.unlink(DATA)


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Do the operation. Check mode does nothing."""
    if check:
        return {"changed": True}
    etcd_data = bytes.fromhex(params["etcd_data_hex"]).decode()
    machine_operations: dict[str, Callable[[], None]] = {
        "save": lambda: save_original_files(etcd_data),
        "remove": lambda: uninstall_kubeforge(etcd_data),
        "await_pod_exit": await_pod_exit,
        "await_pod_start": await_pod_start,
        "finish": adoption_files.discard_saved_files,
    }
    with undo.rollout_lock():
        if params["operation"] in machine_operations:
            machine_operations[params["operation"]]()
        elif not adoption_files.is_saved():
            raise Failure(f"{adoption_files.ROOT} with the machine's previous files does not exist")
        for name in params["names"]:
            {"take": take_over_component, "restore": restore_component, "wait": wait_for_component}[
                params["operation"]
            ](name, params)
    return {"changed": True}
