"""Builds Azure health probes from a Service's annotations.

Unlike upstream, appProtocol selects an HTTP probe only if a path is set. Many servers do not serve upstream's
default path "/", so all their nodes would be marked unhealthy.

Source: github.com/kubernetes-sigs/cloud-provider-azure pkg/provider/azure_loadbalancer_healthprobe.go,
pkg/consts/consts.go, helpers.go.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from control_plane.cloud_controller_manager.interface import CloudError

_PREFIX = "service.beta.kubernetes.io/"
_SERVICE_PROBE_PREFIX = f"{_PREFIX}azure-load-balancer-health-probe-"
_PORT_PROBE_ANNOTATION = re.compile(
    rf"{re.escape(_PREFIX)}port_\d+_health-probe_(protocol|port|interval|num-of-probe|request-path)"
)
_PROTOCOLS = {"tcp": "Tcp", "http": "Http", "https": "Https"}
_KUBE_PROXY_HEALTH_PORT = 10256
#: The maximum seconds that detecting an unhealthy node may take.
_MAX_DETECTION_SECONDS = 120


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """A health probe, which only connects if ``path`` is empty.

    ``name`` is appended to the Service's resource name. ``interval`` is in seconds.
    """

    name: str
    port: int
    protocol: str
    path: str
    interval: int
    count: int

    @property
    def to_arm_properties(self) -> dict[str, Any]:
        properties: dict[str, Any] = {
            "protocol": self.protocol,
            "port": self.port,
            "intervalInSeconds": self.interval,
            "probeThreshold": self.count,
        }
        return {**properties, "requestPath": self.path} if self.path else properties


def is_probe_annotation(annotation: str) -> bool:
    parameters = ("protocol", "request-path", "interval", "num-of-probe")
    return (
        annotation in {_SERVICE_PROBE_PREFIX + parameter for parameter in parameters}
        or _PORT_PROBE_ANNOTATION.fullmatch(annotation) is not None
    )


def read(
    ports: Sequence[Mapping[str, Any]], annotations: Mapping[str, str], *, local: int, shared: bool
) -> tuple[Probe, ...]:
    """Returns the probe for each Service port. Ports may share one.

    ``local`` is the healthCheckNodePort, or 0. With ``shared``, kube-proxy is probed instead of each port.

    Raises: CloudError for an invalid annotation.
    """
    return tuple(_build_port_probe(port, ports, annotations, local, shared) for port in ports)


def _build_port_probe(
    port: Mapping[str, Any],
    ports: Sequence[Mapping[str, Any]],
    annotations: Mapping[str, str],
    local_port: int,
    is_shared: bool,
) -> Probe:
    port_prefix = f"{_PREFIX}port_{port['port']}_health-probe_"

    def get_annotation(parameter: str) -> tuple[str, str]:
        """Returns the name and value of the port's annotation, or else of the Service-wide one."""
        name = (
            port_prefix + parameter
            if port_prefix + parameter in annotations
            else _SERVICE_PROBE_PREFIX + parameter
        )
        return name, annotations.get(name, "").strip()

    def int_annotation(parameter: str, default: int, minimum: int) -> int:
        name, text = get_annotation(parameter)
        if text and not (text.isascii() and text.isdigit() and minimum <= int(text) < _MAX_DETECTION_SECONDS):
            raise CloudError(
                f"annotation {name}: {text!r} is not a number from {minimum} to {_MAX_DETECTION_SECONDS - 1}"
            )
        return int(text or default)

    interval, count = int_annotation("interval", 5, 5), int_annotation("num-of-probe", 2, 1)
    if interval * count >= _MAX_DETECTION_SECONDS:
        raise CloudError(
            f"health probes of port {port['port']}: the interval multiplied by the number of probes "
            f"must be less than {_MAX_DETECTION_SECONDS} s"
        )
    port_override = annotations.get(f"{port_prefix}port", "").strip()
    name, probe_port = f"{port.get('protocol') or 'TCP'}-{port['port']}", port.get("nodePort") or 0
    if port_override:
        probe_port = _resolve_node_port(port_override, ports, f"{port_prefix}port")
    elif local_port or is_shared or port.get("protocol") == "UDP":
        return Probe(
            name="local" if local_port else "kube-proxy",
            port=local_port or _KUBE_PROXY_HEALTH_PORT,
            protocol="Http",
            path="/healthz",
            interval=interval,
            count=count,
        )
    protocol, path = _probe_protocol(port, get_annotation), get_annotation("request-path")[1]
    return Probe(
        name=name,
        port=probe_port,
        protocol=protocol,
        path="" if protocol == "Tcp" else path or "/",
        interval=interval,
        count=count,
    )


def _probe_protocol(port: Mapping[str, Any], get_annotation: Any) -> str:
    name, text = get_annotation("protocol")
    app_protocol = str(port.get("appProtocol") or "").lower()
    if get_annotation("request-path")[1] and app_protocol in ("http", "https") and "port_" not in name:
        return _PROTOCOLS[app_protocol]
    if text.lower() not in ("", *_PROTOCOLS):
        raise CloudError(f"annotation {name}: {text!r} is not one of tcp, http, https")
    return _PROTOCOLS[text.lower() or "tcp"]


def _resolve_node_port(text: str, ports: Sequence[Mapping[str, Any]], name: str) -> int:
    """Resolves a Service port's name or number to its node port. Other numbers are used as they are."""
    for port in ports:
        if text.lower() == str(port.get("name", "")).lower() or text == str(port["port"]):
            return int(port.get("nodePort") or 0)
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= 65535):
        raise CloudError(f"annotation {name}: the Service has no port {text!r}")
    return int(text)
