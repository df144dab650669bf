"""Validates the API server's flags and derives its settings.

Source: kubernetes/cmd/kube-apiserver/app/options, k8s.io/apiserver/pkg/server/options.
"""

import ipaddress
import os
import socket
import sys

import msgspec

from control_plane import KUBERNETES_VERSION
from control_plane.apiserver.server import serving_options
from control_plane.apiserver.server.workers import default_worker_count
from control_plane.component_base import capacity
from control_plane.component_base.flag_tables.kube_apiserver import COMMAND, FLAG_SET
from control_plane.component_base.flags import UsageError, Values

__all__ = ["COMMAND", "FLAG_SET", "Settings", "check"]

#: Replaces the default of --workers where several API servers share a host.
WORKERS_VARIABLE = "KUBEFORGE_APISERVER_WORKERS"
STORAGE_MEDIA_TYPES = ("application/json", "application/vnd.kubernetes.protobuf")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The flag values and the settings that are derived from them."""

    values: Values
    advertise_address: str
    node_port_range: tuple[int, int]
    hsts: str
    workers: int
    shared_port: bool


def check(values: Values) -> Settings:
    """Validates the flags and returns the settings.

    Raises: UsageError for the first invalid flag.
    """
    serving_options.check(values)
    if values.get_string("storage-media-type") not in STORAGE_MEDIA_TYPES:
        raise UsageError(
            f"--storage-media-type {values.get_string('storage-media-type')} is not supported by KubeForge; "
            f"supported media types: {', '.join(STORAGE_MEDIA_TYPES)}"
        )
    if bool(values.get_string("datastore")) == bool(values.get_string_list("etcd-servers")):
        raise UsageError("exactly one of --etcd-servers and --datastore must be specified")
    if not 0 <= values.get_int("secure-port") <= 65535:
        raise UsageError(f"--secure-port {values.get_int('secure-port')} must be between 1 and 65535")
    workers = values.get_int("workers") or _default_worker_count(values)
    if workers < 1:
        raise UsageError("--workers must be a positive number, or 0 to choose it from the CPUs and memory")
    if workers > 1 and values.get_string("datastore"):
        raise UsageError(
            "--workers must be 1 with --datastore, because only one process can open the SQLite datastore"
        )
    if workers > 1 and values.get_string("faults"):
        raise UsageError("--workers must be 1 with --faults, because each process counts faults separately")
    for name in ("bind-address", "advertise-address"):
        if values.get_string(name):
            _check_ip_flag(name, values.get_string(name))
    if values.get_string("endpoint-reconciler-type") not in ("lease", "none"):
        raise UsageError("--endpoint-reconciler-type must be lease or none")
    release = ".".join(KUBERNETES_VERSION.removeprefix("v").split(".")[:2])
    for emulated_version in values.get_string_list("emulated-version"):
        if emulated_version.removeprefix("kube=").removeprefix("v") != release:
            raise UsageError(f"--emulated-version {emulated_version} is not supported by KubeForge")
    _check_service_cidrs(values.get_string_list("service-cluster-ip-range"))
    return Settings(
        values=values,
        advertise_address=values.get_string("advertise-address")
        or default_address(values.get_string("bind-address")),
        node_port_range=_parse_port_range(values.get_string("service-node-port-range")),
        hsts="; ".join(values.get_string_list("strict-transport-security-directives")),
        workers=workers,
        shared_port=workers > 1 or values.get_bool("permit-port-sharing"),
    )


def _default_worker_count(values: Values) -> int:
    if any(map(values.get_string, ("datastore", "faults"))) or not values.get_int("secure-port"):
        return 1
    if configured_count := os.environ.get(WORKERS_VARIABLE):
        if not configured_count.isdecimal() or not int(configured_count):
            raise UsageError(f'{WORKERS_VARIABLE} must be a positive number, but it is "{configured_count}"')
        return int(configured_count)
    # Only Linux distributes the connections of a shared port.
    return default_worker_count(capacity.cpus(), capacity.memory()) if sys.platform == "linux" else 1


def _check_ip_flag(flag: str, text: str) -> None:
    try:
        ipaddress.ip_address(text)
    except ValueError as error:
        raise UsageError(f'--{flag}: "{text}" is not an IP address') from error


def _check_service_cidrs(texts: tuple[str, ...]) -> None:
    for text in texts:
        try:
            ipaddress.ip_network(text, strict=False)
        except ValueError as error:
            raise UsageError(f'--service-cluster-ip-range: "{text}" is not a valid CIDR') from error


def _parse_port_range(text: str) -> tuple[int, int]:
    first_port, separator, last_port = text.partition("-")
    try:
        low_port, high_port = int(first_port), int(last_port) if separator else int(first_port)
    except ValueError as error:
        raise UsageError(f'--service-node-port-range: "{text}" is not a port range') from error
    if not 0 < low_port <= high_port <= 65535:
        raise UsageError(f'--service-node-port-range: "{text}" is not a port range')
    return low_port, high_port


def external_address(values: Values) -> str:
    """Returns this server's external ``host:port``."""
    host = (
        values.get_string("external-hostname")
        or values.get_string("advertise-address")
        or default_address(values.get_string("bind-address"))
    )
    port = values.get_int("secure-port")
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def jwks_uri(values: Values) -> str:
    """Returns the URL of the service account key set."""
    configured_uri = values.get_string("service-account-jwks-uri")
    return configured_uri or f"https://{external_address(values)}/openid/v1/jwks"


def loopback_address(values: Values) -> tuple[str, int]:
    """Returns the address and port at which this server can reach itself."""
    address = ipaddress.ip_address(values.get_string("bind-address"))
    if not address.is_unspecified:
        return str(address), values.get_int("secure-port")
    return ("127.0.0.1" if address.version == 4 else "::1"), values.get_int("secure-port")


def default_address(bind_address: str) -> str:
    """The bind address if others can reach it, else the source address of the default route."""
    address = ipaddress.ip_address(bind_address)
    if not address.is_unspecified and not address.is_loopback:
        return bind_address
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            # Nothing is sent: connecting a datagram socket only looks the route up.
            probe.connect(("192.0.2.1", 9))
        except OSError:
            return "127.0.0.1"
        return str(probe.getsockname()[0])
