"""The checks around a restart: is the new configuration valid, and does the service work afterwards."""

from __future__ import annotations

import http.client
import os
import ssl
import subprocess
import time
from contextlib import closing
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    etcdctl,
    eviction,
    function_checks,
    service_checks,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

SERVICES = "/opt/kubeforge/"
BASE_TREES = "/opt/kubeforge/base/"
THIRD_PARTY = "/opt/kubeforge/software/"
CLIENT = "/etc/kubernetes/pki/apiserver-kubelet-client"
PROBED = ("etcd", "kube-apiserver")
"""Services that can be active without doing their job."""
SHARED_FLAGS = {"kube-network": ("mode", "vxlan-port")}
"""The flags on which all nodes have to agree. In waves, their change would split the pod network."""
POLL = 0.25
ELECTION = 8.0
"""Seconds that a working service may fail its probe, as during an etcd leader election."""
DEADLINE = 180.0
STABLE = 2.0
"""Seconds that restarted services must stay up."""
CRASHES = 2
"""One exit can be chance, such as a lost lease."""


def is_service(name: str) -> bool:
    """Return whether the unit has to keep running, unlike the firewall script and periodic jobs."""
    return not name.startswith(("kubeforge-", "cluster-backup"))


def validate_service_config(name: str) -> None:
    """Check the configuration on disk without touching the running service.

    Raises: Failure with the service's own message.
    """
    unit_command = command.read_unit_command(name)
    program = "".join(unit_command.words[:1])
    if name == "etcd":
        _check_etcd_quota(unit_command)
    if name == "kubelet":
        _check_eviction_thresholds()
    if name == "etcd" or "".join(unit_command.words).startswith(THIRD_PARTY):
        argv = [
            *unit_command.words,
            "--version",
        ]  # they have no dry run, but parse their flags before this one
    elif name == "haproxy":
        argv = [program or "/usr/sbin/haproxy", "-c", "-f", "/etc/haproxy/haproxy.cfg"]
    elif program.startswith(SERVICES) and not program.startswith(BASE_TREES):
        argv = [*unit_command.words, "--validate-only"]
    else:
        return
    try:
        with command.with_credentials(name, argv) as (argv, descriptors):
            process = subprocess.run(
                argv,
                capture_output=True,
                errors="replace",
                check=False,
                timeout=DEADLINE,
                pass_fds=descriptors,
                **unit_command.options(),
            )
    except subprocess.TimeoutExpired:
        raise Failure(f"{name} did not validate its new configuration within {DEADLINE:.0f} s") from None
    if process.returncode:
        lines = (process.stderr or process.stdout).strip().splitlines() or [f"exit code {process.returncode}"]
        lines = lines[:1] if name == "etcd" else lines  # its usage follows
        raise Failure("\n".join([f"{name} rejects its new configuration: {lines[-1]}", *lines[-15:-1]]))


def _check_etcd_quota(etcd: command.Command) -> None:
    """Reject a quota that is already exceeded. One member's alarm would stop writes in the whole cluster."""
    quota, database = etcd.flag("quota-backend-bytes"), f"{etcd.flag('data-dir')}/member/snap/db"
    if not (quota.isdecimal() and os.path.exists(database)):
        return
    size = os.path.getsize(database)
    if 0 < int(quota) <= size and not service_checks.etcd_write_problem():
        raise Failure(
            f"etcd would reject all writes with its new configuration: quota-backend-bytes is {quota}, "
            f"but its database already has {size} bytes"
        )


def _check_eviction_thresholds() -> None:
    """Reject eviction thresholds that are crossed now, unless the previous ones were too."""
    paths = (eviction.CONFIG, f"{command.UNITS}/kubelet.service")
    new_texts = [(undo.read_file_if_exists(path) or b"").decode() for path in paths]
    old_texts = [
        (undo.read_file_if_exists(undo.backup_path(path)) or undo.read_file_if_exists(path) or b"").decode()
        for path in paths
    ]
    signals = eviction.observe_signals()
    crossed_before, crossed_after = (
        eviction.describe_crossed_thresholds(eviction.thresholds(config, command.parse(unit_text)), signals)
        for config, unit_text in (old_texts, new_texts)
    )
    if reasons := [reason for signal, reason in crossed_after.items() if signal not in crossed_before]:
        raise Failure(f"kubelet would evict pods with its new configuration: {'; '.join(reasons)}")


def wait_for_etcd_writes() -> None:
    """Wait until the restarted etcd member accepts writes. Another member may have run out of space.

    Raises: Failure.
    """
    deadline = time.monotonic() + 2 * ELECTION
    while (problem := service_checks.etcd_write_problem()) and "space exceeded" not in problem:
        if time.monotonic() > deadline:
            raise Failure(f"etcd does not work with its new configuration: {problem}")
        time.sleep(POLL)


def can_read_secrets(rollout: dict[str, Any]) -> bool:
    return not function_checks.stored_data_problem(rollout["address"], rollout["api_port"])


def wait_for_readable_secrets(rollout: dict[str, Any]) -> None:
    """Wait until the restarted API server reads all Secrets, while its previous keys can still be restored.

    Raises: Failure.
    """
    deadline = time.monotonic() + ELECTION
    while problem := function_checks.stored_data_problem(rollout["address"], rollout["api_port"]):
        if time.monotonic() > deadline:
            raise Failure(
                f"kube-apiserver cannot read the stored Secrets with its new configuration: {problem}\n"
                "Keep every key that has encrypted a Secret. To stop encrypting, set "
                "`encryption_at_rest: none`. To give up these Secrets, delete them first."
            )
        time.sleep(POLL)


def probe_service(name: str, rollout: dict[str, Any]) -> str:
    """Return why an active service does not do its job, or ""."""
    if name == "etcd":
        try:
            etcdctl.etcdctl("get", "health", "--command-timeout=3s")
        except Failure as failure:
            return str(failure)
    return _probe_readyz(rollout["address"], rollout["api_port"]) if name == "kube-apiserver" else ""


def _probe_readyz(address: str, port: int) -> str:
    """Probe the address that the load balancer uses. A full etcd does not count as a failure."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The address is this machine's own, and the serving certificate may come from any CA.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        context.load_cert_chain(f"{CLIENT}.crt", f"{CLIENT}.key")
        with closing(http.client.HTTPSConnection(address, port, timeout=5, context=context)) as connection:
            connection.request("GET", "/readyz?exclude=room-in-datastore")
            response = connection.getresponse()
            lines = response.read().decode(errors="replace").splitlines()
    except (OSError, http.client.HTTPException) as error:
        return f"no response on port {port} of {address}: {error}"
    failed_checks = ", ".join(line for line in lines if line.startswith("[-]"))
    return "" if response.status == 200 else f"/readyz returns {response.status} {failed_checks}".strip()


def is_working(name: str, rollout: dict[str, Any]) -> bool:
    """Return whether the service does its job now, so that a change could cause an outage."""
    if systemd.show(name).get("ActiveState") not in ("active", "reloading"):
        return False
    deadline = time.monotonic() + ELECTION
    while probe_service(name, rollout):
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL)
    return True


def must_change_on_all_nodes(name: str, unit_text: bytes | None) -> bool:
    """Return whether the running service and one with this unit file could not talk to each other."""
    pid = systemd.show(name).get("MainPID", "0") if name in SHARED_FLAGS and unit_text else "0"
    if not (arguments := undo.read_file_if_exists(f"/proc/{pid}/cmdline")) or not unit_text:
        return False
    running = command.Command(arguments.decode(errors="replace").split("\0"), "", {})
    return any(
        running.flag(flag) != command.parse(unit_text.decode()).flag(flag) for flag in SHARED_FLAGS[name]
    )


def is_serving(name: str, rollout: dict[str, Any]) -> bool:
    """Return whether an API server that fails its probe still has its datastore, and so may have clients."""
    problem = probe_service(name, rollout) if name == "kube-apiserver" else ""
    return problem.startswith("/readyz") and "etcd" not in problem


def wait_until_healthy(names: list[str], rollout: dict[str, Any], stable: float = 0.0) -> None:
    """Wait until restarted services have worked for `stable` seconds.

    Raises: Failure with the service's own last log lines.
    """
    start_time = stable_since = time.monotonic()
    restarts: dict[str, int] = {}
    crash_counts = dict.fromkeys(names, 0)
    while names:
        has_unhealthy = False
        for name, properties in systemd.show_all(names).items():
            count = int(properties.get("NRestarts") or 0)
            crash_counts[name] += max(0, count - restarts.get(name, count))
            restarts[name] = count
            if crash_counts[name] >= CRASHES or (
                properties.get("ActiveState") == "failed" and not properties.get("Job")
            ):
                raise restart_failure(name, "exits", start_time)
            is_up = properties.get("ActiveState") == "active" and not properties.get("Job")
            problem = probe_service(name, rollout) if is_up else "it is still starting"
            if problem and time.monotonic() > start_time + DEADLINE:
                raise restart_failure(name, f"is not ready ({problem})", start_time)
            has_unhealthy = has_unhealthy or bool(problem)
        if has_unhealthy:
            stable_since = time.monotonic()
        elif time.monotonic() >= stable_since + stable:
            return
        time.sleep(POLL)


def restart_failure(name: str, what: str, began: float) -> Failure:
    """Return the failure of a restart, with the service's last log lines."""
    journal_text = systemd.own_journal(name, time.monotonic() - began + 5) or systemd.journal(name)
    lines = journal_text.splitlines() or ["it has logged nothing"]
    return Failure("\n".join([f"{name} {what} with its new configuration: {lines[-1]}", *lines]))
