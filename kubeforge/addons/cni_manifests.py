"""Sets the pod CIDR, encapsulation and MTU in a CNI plugin's manifests. No I/O.

Charts get them as values; see `kubeforge.config.network_plugins`.
"""

import contextlib
import copy
import hashlib
import json
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from control_plane.api.meta import Object
from kubeforge.config import network_plugins, schema

_VXLAN_OVERHEAD_BYTES = 50
"""Bytes that flannel subtracts from its configured MTU."""
_STOCK_VALUES = {
    "Network": ("10.244.0.0/16",),
    "Backend.Type": ("vxlan",),
    "veth_mtu": ("0",),
    "calico_backend": ("bird",),
    "CALICO_IPV4POOL_IPIP": ("Always", "Never"),
    "CALICO_IPV4POOL_VXLAN": ("Never",),
}
"""The values in the plugins' own manifests, which nobody chose."""


def apply_network_settings(
    name: str, objects: Sequence[Object], settings: schema.ClusterSettings
) -> list[Object]:
    """Return an add-on's manifests, with the network settings if it is the cluster's CNI plugin.

    Raises: ValueError if the object to configure is missing.
    """
    if name != settings.network.plugin or name not in _CONFIGURERS:
        return list(objects)
    target, change = _CONFIGURERS[name]
    configured_objects = copy.deepcopy(list(objects))
    if not any([change(obj, settings) for obj in configured_objects]):
        raise ValueError(
            f"its manifests have no {target} in which to set pod_cidr; use the plugin's own "
            "manifest, or set network.plugin: none and configure it yourself"
        )
    if name == "flannel":
        _restart_flannel_on_change(configured_objects)
    return configured_objects


def _restart_flannel_on_change(objects: Sequence[Object]) -> None:
    """Put a digest of its configuration into the pod template, because flannel reads it only at startup."""
    text = "".join(str(obj["data"]["net-conf.json"]) for obj in objects if _is_flannel_config(obj))
    for obj in objects:
        template = (obj.get("spec") or {}).get("template") if obj.get("kind") == "DaemonSet" else None
        if isinstance(template, dict):
            metadata = template["metadata"] = template.get("metadata") or {}
            digest = {"kubeforge.io/net-conf-sha256": hashlib.sha256(text.encode()).hexdigest()}
            metadata["annotations"] = (metadata.get("annotations") or {}) | digest


def _is_flannel_config(obj: Object) -> bool:
    return (
        obj.get("kind") == "ConfigMap"
        and isinstance(obj.get("data"), dict)
        and "net-conf.json" in obj["data"]
    )


def overridden_values(name: str, objects: Sequence[Object], settings: schema.ClusterSettings) -> list[str]:
    """Return a warning for each value that the user edited in the manifests and the settings replace."""
    if name != settings.network.plugin or name not in _CONFIGURERS:
        return []
    warnings = []
    for obj in objects:
        configured_object = copy.deepcopy(obj)
        with contextlib.suppress(ValueError):  # `apply_network_settings` reports it
            _CONFIGURERS[name][1](configured_object, settings)
            applied = dict(_network_values(configured_object))
            warnings += [
                f"{key} is set in its manifests, but the settings pod_cidr and network "
                f"{f'make it {applied[key]}' if key in applied else 'remove it'}; change those, or set "
                "network.plugin: none in a new cluster"
                for key, value in _network_values(obj)
                if value != applied.get(key) and value not in _STOCK_VALUES.get(key, ())
            ]
    return warnings


def configured_values(objects: Sequence[Object]) -> dict[str, str]:
    """Return the values in a plugin's objects, by flannel's keys and Calico's environment variables."""
    values: dict[str, str] = {}
    for obj in objects:
        with contextlib.suppress(ValueError):
            values |= _network_values(obj)
    return values


def _network_values(obj: Object) -> Iterator[tuple[str, str]]:
    """Yield the values in an object that the settings may replace. Raises: ValueError."""
    data = obj.get("data")
    if obj.get("kind") == "ConfigMap" and isinstance(data, dict):
        yield from ((key, str(data[key])) for key in ("veth_mtu", "calico_backend") if key in data)
        network = json.loads(data.get("net-conf.json", "{}"))
        yield from ((key, str(network[key])) for key in ("Network", "IPv6Network") if key in network)
        backend = network.get("Backend")
        if isinstance(backend, dict):
            yield from ((f"Backend.{key}", str(value)) for key, value in backend.items())
    elif obj.get("kind") == "DaemonSet":
        pod = ((obj.get("spec") or {}).get("template") or {}).get("spec") or {}
        for container in pod.get("containers") or ():
            for variable in (container.get("env") or ()) if container.get("name") == "calico-node" else ():
                yield str(variable.get("name")), str(variable.get("value", "a reference"))


def _configure_flannel(obj: Object, settings: schema.ClusterSettings) -> bool:
    if not _is_flannel_config(obj):
        return False
    data = obj["data"]
    try:
        network = msgspec.json.decode(data["net-conf.json"], type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise ValueError(f"net-conf.json: {error}") from error
    uses_vxlan = settings.network.mode == "vxlan"
    backend: dict[str, Any] = {"Type": "vxlan" if uses_vxlan else "host-gw"}
    if settings.network.mtu:
        backend["MTU"] = settings.network.mtu + _VXLAN_OVERHEAD_BYTES
    if settings.network.vxlan_port != network_plugins.VXLAN_PORT:
        backend["Port"] = settings.network.vxlan_port
    pods = settings.pod_cidr
    network |= {"EnableIPv4": pods.ipv4 is not None, "EnableIPv6": pods.ipv6 is not None, "Backend": backend}
    network |= {"Network": str(pods.ipv4)} if pods.ipv4 else {}
    network |= {"IPv6Network": str(pods.ipv6)} if pods.ipv6 else {}
    data["net-conf.json"] = json.dumps(network, indent=2) + "\n"
    return True


def _configure_calico(obj: Object, settings: schema.ClusterSettings) -> bool:
    uses_vxlan = settings.network.mode == "vxlan"
    if obj.get("kind") == "ConfigMap" and "veth_mtu" in (obj.get("data") or {}):
        obj["data"]["veth_mtu"] = str(settings.network.mtu)  # 0 means autodetect
        if uses_vxlan:
            obj["data"]["calico_backend"] = "vxlan"
    if obj.get("kind") != "DaemonSet":
        return False
    desired_env = {
        "CALICO_IPV4POOL_CIDR": str(settings.pod_cidr),
        "CALICO_IPV4POOL_IPIP": "Never",
        "CALICO_IPV4POOL_VXLAN": "Always" if uses_vxlan else "Never",
    }
    if uses_vxlan:
        desired_env["FELIX_VXLANPORT"] = str(settings.network.vxlan_port)
    if (offload := settings.network.vxlan_checksum_offload) is not None:
        desired_env["FELIX_FEATUREDETECTOVERRIDE"] = f"ChecksumOffloadBroken={str(not offload).lower()}"
    pod = ((obj.get("spec") or {}).get("template") or {}).get("spec") or {}
    for container in pod.get("containers") or ():
        if container.get("name") == "calico-node":
            other_env = [
                variable for variable in container.get("env") or () if variable.get("name") not in desired_env
            ]
            container["env"] = other_env + [
                {"name": key, "value": value} for key, value in desired_env.items()
            ]
            for probe in ("livenessProbe", "readinessProbe") if uses_vxlan else ():
                command = ((container.get(probe) or {}).get("exec") or {}).get("command") or []
                # Without BGP there is no BIRD to probe.
                command[:] = [argument for argument in command if not argument.startswith("-bird")]
            return True
    return False


_CONFIGURERS = {
    "flannel": ("ConfigMap with net-conf.json", _configure_flannel),
    "calico": ("DaemonSet with the container calico-node", _configure_calico),
}
"""For each plugin, the object to configure and a function that edits it and reports a match."""
