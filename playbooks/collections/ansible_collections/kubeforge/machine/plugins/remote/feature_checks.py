"""Tests the features on this machine as their users would, for `verify` and `status`.

`kubeforge.health.features` selects the checks from the features' descriptions. They change nothing,
and use only what every release serves.
"""

from __future__ import annotations

import json
import os
import socket
import ssl
import subprocess
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from ansible_collections.kubeforge.machine.plugins.remote import command, service_checks, systemd

Problem = service_checks.Problem
ANNOUNCER = "kube-network-keepalived"
ANNOUNCER_CONFIG = "/run/kube-network/keepalived.conf"
BIRD_SOCKET = "/run/kube-network/bird.ctl"
INHIBITORS = "/run/systemd/inhibit"
STORAGE_SOCKET = "plugins_registry/node-storage.kubeforge.io-reg.sock"
_MALFORMED_REQUEST = b"kubeforge-check\r\n\r\n"
"""HAProxy itself responds to it, so no tenant's route, certificate or backend decides the result."""


class NotInstalled(Exception):
    """The feature has not reached this machine yet, so there is nothing to test."""


class Machine(NamedTuple):
    """This machine's address, and the seconds that each request may take."""

    address: str
    timeout: float


Check = Callable[[Machine, dict[str, Any]], None]


def _output(*argv: str) -> str:
    return subprocess.run(argv, capture_output=True, errors="replace", check=False, timeout=60).stdout


def _unit_state(name: str) -> dict[str, str]:
    """Raises: NotInstalled."""
    text = _output("systemctl", "show", "--property=LoadState,ActiveState,SubState,Result", name)
    properties = systemd.parse_unit_properties(name, text)
    if properties.get("LoadState", "not-found") == "not-found":
        raise NotInstalled(name)
    return properties


def _require_active(name: str) -> None:
    if (state := _unit_state(name)["ActiveState"]) not in ("active", "reloading"):
        raise Problem(f"{name} is {state}")


def installed_command(name: str) -> command.Command:
    """Raises: NotInstalled."""
    if not (unit_command := command.read_unit_command(name)).words:
        raise NotInstalled(name)
    return unit_command


def local_addresses() -> list[str]:
    """Return the addresses on this machine's links. With IPVS, every node has all Services' on a dummy."""
    output = subprocess.run(["ip", "-json", "address"], capture_output=True, check=True, timeout=60).stdout
    links = (link for link in json.loads(output) if link.get("ifname") != "kube-ipvs0")
    return [entry["local"] for link in links for entry in link.get("addr_info", ()) if "local" in entry]


def _check_api_address(machine: Machine, params: dict[str, Any]) -> None:
    """Any response will do, because only an API server can complete the handshake."""
    _unit_state("haproxy")
    for host, port in params["endpoints"]:
        service_checks.http_get(host, port, "/version", machine.timeout, service_checks.client_context())


def _check_announcer(machine: Machine, params: dict[str, Any]) -> None:
    """The admin host compares the addresses that all nodes hold with those of the Services."""
    _unit_state(ANNOUNCER)
    if os.path.exists(ANNOUNCER_CONFIG):
        _require_active(ANNOUNCER)


def _check_gateway(machine: Machine, params: dict[str, Any]) -> None:
    gateway = installed_command("gateway")
    for scheme, default in (("http", "*:80"), ("https", "*:443")):
        host, _, port = (gateway.flag(f"{scheme}-bind-address") or default).rpartition(":")
        host = machine.address if host in ("*", "0.0.0.0", "[::]") else host.strip("[]")
        try:
            with socket.create_connection((host, int(port)), machine.timeout) as connection:
                (_shake_hands if scheme == "https" else _send_malformed_request)(connection)
        except OSError as error:
            raise Problem(f"no response to {scheme.upper()} on port {port} of {host}: {error}") from error


def _send_malformed_request(connection: socket.socket) -> None:
    connection.sendall(_MALFORMED_REQUEST)
    if not connection.recv(4096).startswith(b"HTTP/"):
        raise ConnectionError("the connection was closed, or has another protocol")


def _shake_hands(connection: socket.socket) -> None:
    try:
        service_checks.client_context().wrap_socket(connection).close()
    except ssl.SSLError as error:
        # An alert is a response too: a Gateway on this port may require a client certificate.
        if "ALERT" not in (error.reason or ""):
            raise


def _check_local_volumes(machine: Machine, params: dict[str, Any]) -> None:
    driver = installed_command("node-storage")
    path = driver.flag("path") or "/var/lib/kubeforge/volumes"
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        raise Problem(f"{path} is on a read-only file system")
    socket_path = f"{driver.flag('kubelet-root-dir') or service_checks.KUBELET}/{STORAGE_SOCKET}"
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(machine.timeout)
        try:
            connection.connect(socket_path)
        except OSError as error:
            raise Problem(f"the kubelet cannot reach the driver at {socket_path}: {error}") from error


def _active_unit_check(name: str) -> Check:
    return lambda machine, params: _require_active(name)


def _check_renewal_schedule(machine: Machine, params: dict[str, Any]) -> None:
    """Between its runs, the unit waits for a restart."""
    if (state := _unit_state("kubeforge-renewal")["ActiveState"]) not in systemd.RUNNING:
        raise Problem(f"kubeforge-renewal is {state}")


def _last_run_check(name: str) -> Check:
    def check(machine: Machine, params: dict[str, Any]) -> None:
        if (result := _unit_state(name).get("Result", "success")) != "success":
            reason = service_checks.last_log_line(name).strip()[:300] or result
            raise Problem(f"the last run of {name} failed: {reason}")

    return check


def _check_bgp_sessions(machine: Machine, params: dict[str, Any]) -> None:
    rows = [line.split() for line in _output("birdc", "-s", BIRD_SOCKET, "show", "protocols").splitlines()]
    sessions = {row[0].removeprefix("peer-"): "Established" in row for row in rows if row[1:2] == ["BGP"]}
    if not sessions:
        raise Problem("BIRD has no peers yet")
    if down := [peer for peer, is_established in sessions.items() if not is_established]:
        raise Problem(f"there is no session with {', '.join(down)} yet")


def _check_shutdown_inhibitor(machine: Machine, params: dict[str, Any]) -> None:
    """logind has a file for each lock. Reading those needs no D-Bus client."""
    with suppress(FileNotFoundError):
        for entry in os.scandir(INHIBITORS):
            if entry.is_file():
                with suppress(FileNotFoundError), open(entry.path, "rb") as file:
                    if b"WHO=kubelet" in file.read().splitlines():
                        return
    raise Problem("the kubelet holds no inhibitor lock of systemd-logind")


CHECKS: dict[str, Check] = {
    "api-address": _check_api_address,
    "service-addresses": _check_announcer,
    "gateway": _check_gateway,
    "local-volumes": _check_local_volumes,
    "firewall": _active_unit_check("kubeforge-firewall"),
    "backup-schedule": _active_unit_check("cluster-backup.timer"),
    "volume-backup-schedule": _active_unit_check("kubeforge-volume-backup.timer"),
    "volume-store": _active_unit_check("kubeforge-volume-store.socket"),
    "last-backup": _last_run_check("cluster-backup"),
    "notifications": _active_unit_check("kubeforge-notifier.timer"),
    "last-notification": _last_run_check("kubeforge-notifier"),
    "renewal-schedule": _check_renewal_schedule,
    "last-renewal": _last_run_check("kubeforge-renewal"),
    "bgp-sessions": _check_bgp_sessions,
    "graceful-shutdown": _check_shutdown_inhibitor,
}
"""`function_checks` adds those that need the administrator's credentials."""
