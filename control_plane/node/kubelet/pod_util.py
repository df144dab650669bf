"""Questions about a pod's spec that many parts of the kubelet ask. Pure.

Source: kubernetes pkg/api/v1/pod/util.go, pkg/kubelet/types/pod_update.go,
pkg/apis/core/v1/helper/qos/qos.go.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from control_plane.api import meta, qos, resource_claims
from control_plane.node.kubelet import limits

CONFIG_SOURCE: Final = "kubernetes.io/config.source"
CONFIG_HASH: Final = "kubernetes.io/config.hash"
CONFIG_MIRROR: Final = "kubernetes.io/config.mirror"
CONFIG_SEEN: Final = "kubernetes.io/config.seen"
SYSTEM_CRITICAL_PRIORITY: Final = 2_000_000_000


def spec_of(pod: meta.Object) -> dict[str, Any]:
    spec: dict[str, Any] = pod.get("spec") or {}
    return spec


def containers(pod: meta.Object) -> list[meta.Object]:
    return spec_of(pod).get("containers") or []


def init_containers(pod: meta.Object) -> list[meta.Object]:
    return spec_of(pod).get("initContainers") or []


def ephemeral_containers(pod: meta.Object) -> list[meta.Object]:
    return spec_of(pod).get("ephemeralContainers") or []


def all_containers(pod: meta.Object) -> Iterator[meta.Object]:
    yield from init_containers(pod)
    yield from containers(pod)
    yield from ephemeral_containers(pod)


def find_container(pod: meta.Object, name: str) -> meta.Object | None:
    return next((container for container in all_containers(pod) if container["name"] == name), None)


def field_path(pod: meta.Object, name: str) -> str:
    """``spec.containers{name}``, for the events of one container."""
    fields = (
        ("containers", containers(pod)),
        ("initContainers", init_containers(pod)),
        ("ephemeralContainers", ephemeral_containers(pod)),
    )
    for field, entries in fields:
        if any(entry["name"] == name for entry in entries):
            return f"spec.{field}{{{name}}}"
    return ""


def back_off_text(pod: meta.Object, container: str, seconds: float) -> str:
    """Why a container that crashed does not run yet."""
    minutes, rest = divmod(int(seconds), 60)
    delay = f"{minutes}m{rest}s" if minutes else f"{rest}s"
    return f"back-off {delay} restarting failed container={container} pod={display(pod)}"


def without_claimed(pod: meta.Object) -> meta.Object:
    """A pod that does not ask for the extended resources that a claim of devices stands for."""
    if not resource_claims.extended_claim_name(pod):
        return pod

    def less(container: meta.Object) -> meta.Object:
        claimed = resource_claims.claimed_resources(pod, container["name"])
        amounts = {
            field: {name: amount for name, amount in some.items() if name not in claimed}
            for field, some in (container.get("resources") or {}).items()
            if field in ("requests", "limits")
        }
        return {**container, "resources": {**(container.get("resources") or {}), **amounts}}

    changed = {
        field: [less(one) for one in pod["spec"][field]]
        for field in ("containers", "initContainers")
        if pod["spec"].get(field)
    }
    return {**pod, "spec": {**pod["spec"], **changed}}


def is_sidecar(container: meta.Object) -> bool:
    """An init container that keeps running beside the main ones."""
    return container.get("restartPolicy") == "Always"


def lasting_containers(pod: meta.Object) -> list[meta.Object]:
    """Those that run as long as the pod does: main containers, then sidecars."""
    return [*containers(pod), *filter(is_sidecar, init_containers(pod))]


def is_host_network(pod: meta.Object) -> bool:
    return bool(spec_of(pod).get("hostNetwork"))


def restart_policy(pod: meta.Object) -> str:
    return spec_of(pod).get("restartPolicy") or "Always"


def restart_action(container: meta.Object, exit_code: int) -> str | None:
    """``Restart`` or ``RestartAllContainers`` when one of the container's rules speaks of that exit code."""
    for rule in container.get("restartPolicyRules") or ():
        codes = rule.get("exitCodes") or {}
        inside = exit_code in (codes.get("values") or ())
        if inside == (codes.get("operator") == "In"):
            return str(rule.get("action"))
    return None


def may_restart_all(pod: meta.Object) -> bool:
    return any(
        rule.get("action") == "RestartAllContainers"
        for container in (*init_containers(pod), *containers(pod))
        for rule in container.get("restartPolicyRules") or ()
    )


def restarts_after(pod: meta.Object, container: meta.Object, exit_code: int) -> bool:
    """Whether a main container that ended with ``exit_code`` runs again.

    Its rules, its policy, then the pod's.
    """
    if restart_action(container, exit_code) is not None:
        return True
    policy = container.get("restartPolicy") or restart_policy(pod)
    if policy == "Never":
        return False
    return policy != "OnFailure" or exit_code != 0


def is_static(pod: meta.Object) -> bool:
    source = meta.annotations_of(pod).get(CONFIG_SOURCE)
    return source is not None and source != "api"


def is_mirror(pod: meta.Object) -> bool:
    return CONFIG_MIRROR in meta.annotations_of(pod)


def is_critical(pod: meta.Object) -> bool:
    if is_static(pod) or is_mirror(pod):
        return True
    return int(spec_of(pod).get("priority") or 0) >= SYSTEM_CRITICAL_PRIORITY


def full_name(pod: meta.Object) -> str:
    """``<name>_<namespace>``: how static pods and their mirrors are matched."""
    return f"{meta.name_of(pod)}_{meta.namespace_of(pod)}"


def display(pod: meta.Object) -> str:
    return f"{meta.name_of(pod)}_{meta.namespace_of(pod)}({meta.uid_of(pod)})"


def phase(pod: meta.Object) -> str:
    return (pod.get("status") or {}).get("phase") or ""


def is_terminal(pod: meta.Object) -> bool:
    return phase(pod) in ("Succeeded", "Failed")


def has_privileged(pod: meta.Object) -> bool:
    return any(
        (container.get("securityContext") or {}).get("privileged") for container in all_containers(pod)
    )


def qos_class(pod: meta.Object) -> str:
    """Guaranteed, Burstable or BestEffort by cpu and memory of all containers."""
    known = (pod.get("status") or {}).get("qosClass")
    if known:
        return str(known)
    # Where no API server has filled them in, requests are the limits.
    return qos.of_resources(
        [
            {**one, "requests": {**(one.get("limits") or {}), **(one.get("requests") or {})}}
            for one in qos.counted(spec_of(pod))
        ]
    )


class TooLarge(ValueError):
    """An environment or command line that no process could be started with."""

    def __init__(self) -> None:
        size = limits.EXPANDED_LENGTH >> 20
        super().__init__(f"the environment or command line is larger than {size} MiB once it is expanded")


#: An unclosed reference matches to the end of the text, so that no part of it is searched twice.
_REFERENCE = re.compile(r"\$(?:\$|\(([^)]*)(\)?))")


def expand(text: str, values: Mapping[str, str]) -> str:
    """Replaces ``$(NAME)`` where NAME has a value, and ``$$`` with ``$``. Raises TooLarge."""
    return substitute(text, lambda name: values.get(name, f"$({name})"))


def expand_all(texts: Iterable[str], values: Mapping[str, str]) -> list[str]:
    """``expand`` for the words of a command line. Raises TooLarge."""
    expanded, length = [], 0
    for text in texts:
        expanded.append(expand(text, values))
        length += len(expanded[-1])
        if length > limits.EXPANDED_LENGTH:
            raise TooLarge
    return expanded


def substitute(text: str, value_of: Callable[[str], str]) -> str:
    """``expand`` with a value for every name. Raises TooLarge.

    Source: kubernetes third_party/forked/golang/expansion/expand.go.
    """
    if "$" not in text:
        return text
    length = 0

    def replace(found: re.Match[str]) -> str:
        nonlocal length
        value = value_of(found[1]) if found[2] else found[0].replace("$$", "$")
        length += len(value)
        if length > limits.EXPANDED_LENGTH:
            raise TooLarge
        return value

    return _REFERENCE.sub(replace, text)
