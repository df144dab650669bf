"""Computes the values of the downward API, for environment variables and volumes.

Source: kubernetes pkg/fieldpath/fieldpath.go, pkg/api/v1/resource/helpers.go (ExtractContainerResourceValue).
"""

import math
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from control_plane.api import meta, quantity, v1
from control_plane.lib.go_quote import go_quote
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.environment_errors import ContainerEnvError

_SUBSCRIPT: Final = re.compile(r"^(metadata\.(?:labels|annotations))\['(.*)'\]$")


class DownwardApiValues(msgspec.Struct, frozen=True, kw_only=True):
    """The downward API values that are not in the pod spec."""

    node_name: str
    host_ips: tuple[str, ...]
    pod_ips: tuple[str, ...]
    allocatable: Mapping[str, str]


def resolve_field_ref(pod: v1.Pod, path: str, facts: DownwardApiValues) -> str:
    """Returns a downward API field as text.

    Raises: ContainerEnvError for an unsupported path.
    """
    subscript = _SUBSCRIPT.match(path)
    if subscript:
        owner = meta.labels_of(pod) if subscript[1] == "metadata.labels" else meta.annotations_of(pod)
        return str(owner.get(subscript[2], ""))
    spec = pod_util.spec_of(pod)
    fields: dict[str, Callable[[], str]] = {
        "metadata.name": lambda: meta.name_of(pod),
        "metadata.namespace": lambda: meta.namespace_of(pod),
        "metadata.uid": lambda: meta.uid_of(pod),
        "metadata.labels": lambda: _format_downward_api_map(meta.labels_of(pod)),
        "metadata.annotations": lambda: _format_downward_api_map(meta.annotations_of(pod)),
        "spec.nodeName": lambda: facts.node_name,
        "spec.host": lambda: facts.node_name,  # The API still accepts this older name.
        "spec.serviceAccountName": lambda: str(spec.get("serviceAccountName") or ""),
        "status.hostIP": lambda: facts.host_ips[0] if facts.host_ips else "",
        "status.hostIPs": lambda: ",".join(facts.host_ips),
        "status.podIP": lambda: facts.pod_ips[0] if facts.pod_ips else "",
        "status.podIPs": lambda: ",".join(facts.pod_ips),
    }
    if path not in fields:
        raise ContainerEnvError(f"unsupported fieldPath: {path}")
    return fields[path]()


def _format_downward_api_map(values: Mapping[str, str]) -> str:
    return "\n".join(f"{key}={go_quote(value)}" for key, value in sorted(values.items()))


def resolve_resource_field_ref(
    container: v1.Container, reference: v1.ResourceFieldSelector, allocatable: Mapping[str, str]
) -> str:
    """Returns a request or limit divided by the divisor and rounded up.

    ``allocatable`` supplies missing limits.
    """
    section, _, name = str(reference["resource"]).partition(".")
    resources: Mapping[str, Any] = container.get("resources") or {}
    amount = (resources.get(section) or {}).get(name)
    if section == "limits" and not name.startswith("hugepages-") and not quantity.parse(amount or "0"):
        amount = allocatable.get(name)
    divisor = str(reference.get("divisor") or "0")
    divisor_amount = quantity.parse(divisor) if quantity.parse(divisor) else quantity.parse("1")
    return str(math.ceil(quantity.parse(amount or "0") / divisor_amount))
