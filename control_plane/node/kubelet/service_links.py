"""Computes the environment variables that describe Services to a container (``enableServiceLinks``).

Source: kubernetes pkg/kubelet/envvars/envvars.go.
"""

from collections.abc import Iterable

from control_plane.api import meta, v1
from control_plane.node.kubelet import limits, variable_expansion


def service_environment(services: Iterable[v1.Service], namespace: str, links: bool) -> dict[str, str]:
    """Returns the variables for default/kubernetes and, with ``links``, for the namespace's Services.

    Raises: TooLarge.
    """
    by_name: dict[str, v1.Service] = {}
    for service in services:
        name, service_namespace = meta.name_of(service), meta.namespace_of(service)
        is_api_service = service_namespace == "default" and name == "kubernetes"
        address = (service.get("spec") or {}).get("clusterIP")
        if (
            not address
            or address == "None"
            or not (is_api_service or (links and service_namespace == namespace))
        ):
            continue
        if is_api_service and name in by_name:
            continue
        by_name[name] = service
    values: dict[str, str] = {}
    length = 0
    for service in by_name.values():
        variables = _service_variables(service)
        length += sum(map(len, variables)) + sum(map(len, variables.values()))
        if length > limits.EXPANDED_LENGTH:
            raise variable_expansion.TooLarge
        values.update(variables)
    return values


def _service_variables(service: v1.Service) -> dict[str, str]:
    spec = service["spec"]
    address, ports = spec["clusterIP"], spec.get("ports") or []
    if not ports:
        return {}
    stem = _env_var_name(meta.name_of(service))
    host = f"[{address}]" if ":" in address else address
    first_port = ports[0]
    values = {f"{stem}_SERVICE_HOST": address, f"{stem}_SERVICE_PORT": str(first_port["port"])}
    for port in ports:
        if port.get("name"):
            values[f"{stem}_SERVICE_PORT_{_env_var_name(port['name'])}"] = str(port["port"])
    values[f"{stem}_PORT"] = f"{(first_port.get('protocol') or 'TCP').lower()}://{host}:{first_port['port']}"
    for port in ports:
        protocol = port.get("protocol") or "TCP"
        prefix = f"{stem}_PORT_{port['port']}_{protocol.upper()}"
        values[prefix] = f"{protocol.lower()}://{host}:{port['port']}"
        values[f"{prefix}_PROTO"] = protocol.lower()
        values[f"{prefix}_PORT"] = str(port["port"])
        values[f"{prefix}_ADDR"] = address
    return values


def _env_var_name(name: str) -> str:
    return name.replace("-", "_").upper()
