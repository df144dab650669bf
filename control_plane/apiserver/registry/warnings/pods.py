"""Warnings about pods, and about the templates they are made from.

Source: kubernetes/kubernetes pkg/api/pod/warnings.go, pkg/registry/core/pod/strategy.go.
"""

from collections.abc import Iterator

from control_plane.api.meta import Object
from control_plane.apiserver.registry import pod_spec_cache
from control_plane.apiserver.registry.validation import security
from control_plane.apiserver.registry.warnings import common, volume_paths

_POD_NAME_WARNING = (
    "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label "
    "is recommended: [{}]"
)
_SYSCTLS_WARNING = 'non-functional in v1.11+; use the "sysctls" field instead'
_DEPRECATED_ANNOTATIONS = {
    "scheduler.alpha.kubernetes.io/critical-pod": (
        'non-functional in v1.16+; use the "priorityClassName" field instead'
    ),
    "security.alpha.kubernetes.io/sysctls": _SYSCTLS_WARNING,
    "security.alpha.kubernetes.io/unsafe-sysctls": _SYSCTLS_WARNING,
}
#: Deprecated volume sources.
DEPRECATED_VOLUMES = {
    "photonPersistentDisk": "deprecated in v1.11, non-functional in v1.16+",
    "gitRepo": "deprecated in v1.11, and disabled by default in v1.33+",
    "scaleIO": "deprecated in v1.16, non-functional in v1.22+",
    "flocker": "deprecated in v1.22, non-functional in v1.25+",
    "storageos": "deprecated in v1.22, non-functional in v1.25+",
    "quobyte": "deprecated in v1.22, non-functional in v1.25+",
    "glusterfs": "deprecated in v1.25, non-functional in v1.26+",
    "cephfs": "deprecated in v1.28, non-functional in v1.31+",
    "rbd": "deprecated in v1.28, non-functional in v1.31+",
}
_DISPLAY_NAMES = {"storageos": "storageOS"}
_BYTE_RESOURCES = ("memory", "ephemeral-storage")
_SECCOMP_WARNING = 'non-functional in v1.27+; use the "seccompProfile" field instead'
_NO_SELECTOR = "a null labelSelector results in matching no pod"
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def pod_warnings(obj: Object, old: Object | None) -> list[str]:
    """Returns the warnings for a new pod. Updates get none, because they are frequent and automated."""
    if old is not None:
        return []
    return [*common.name_warnings(obj, _POD_NAME_WARNING), *_cached_spec_warnings(obj, "")]


def template_warnings(holder: Object | None, path: str) -> Iterator[str]:
    """Yields the warnings for the pod template at ``path``."""
    if holder:
        yield from _cached_spec_warnings(holder, f"{path}.")


_WARNING_FREE_SPECS = pod_spec_cache.PassedSpecs()
_MAX_REPEATED = 32


def _cached_spec_warnings(parent: Object, prefix: str) -> list[str]:
    spec = parent.get("spec") or {}
    annotations = (parent.get("metadata") or {}).get("annotations") or {}
    # Only annotation keys are hashed. Validation has just encoded this spec.
    digest = pod_spec_cache.reuse_spec_hash(spec, *annotations)
    if digest in _WARNING_FREE_SPECS:
        return []
    messages = list(_spec_warnings(spec, annotations, prefix))
    if not messages:
        _WARNING_FREE_SPECS.add(digest)
    return messages


def _spec_warnings(spec: Object, annotations: Object, prefix: str) -> Iterator[str]:
    path = f"{prefix}spec"
    if spec.get("nodeSelector"):
        yield from common.node_selector_warnings(spec["nodeSelector"], f"{path}.nodeSelector")
    if spec.get("affinity"):
        yield from _node_affinity_warnings(spec["affinity"], f"{path}.affinity.nodeAffinity")
    for index, constraint in enumerate(spec.get("topologySpreadConstraints") or ()):
        item_path = f"{path}.topologySpreadConstraints[{index}]"
        yield from common.deprecated_label_warnings(
            constraint.get("topologyKey") or "", f"{item_path}.topologyKey"
        )
        if constraint.get("labelSelector") is None:
            yield f"{item_path}.labelSelector: {_NO_SELECTOR}"
    for key, text in _DEPRECATED_ANNOTATIONS.items() if annotations else ():
        if key in annotations:
            yield f"{prefix}metadata.annotations[{key}]: {text}"
    yield from _volume_warnings(spec.get("volumes") or (), path)
    yield from _duplicate_warnings(spec.get("hostAliases") or (), "ip", f"{path}.hostAliases")
    secrets = spec.get("imagePullSecrets") or ()
    yield from _duplicate_warnings(secrets, "name", f"{path}.imagePullSecrets")
    for index, secret in enumerate(secrets):
        if not secret.get("name"):
            yield f'{path}.imagePullSecrets[{index}].name: invalid empty name ""'
    if spec.get("overhead"):
        yield from common.fractional_bytes_warnings(spec["overhead"], _BYTE_RESOURCES, f"{path}.overhead")
    if annotations:
        yield from _security_profile_warnings(spec, annotations, prefix)
    yield from _container_warnings(spec, path)
    grace = spec.get("terminationGracePeriodSeconds")
    if grace is not None and grace < 0:
        yield (
            f"{path}.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be "
            "treated as 1"
        )
    if spec.get("affinity"):
        yield from _pod_affinity_warnings(spec["affinity"], f"{path}.affinity")
    yield from _dns_and_host_alias_ip_warnings(spec, path)


def _node_affinity_warnings(affinity: Object, path: str) -> Iterator[str]:
    node = affinity.get("nodeAffinity") or {}
    for index, term in enumerate((node.get(_REQUIRED) or {}).get("nodeSelectorTerms") or ()):
        yield from common.node_selector_term_warnings(term, f"{path}.{_REQUIRED}.nodeSelectorTerms[{index}]")
    for index, weighted_term in enumerate(node.get(_PREFERRED) or ()):
        item_path = f"{path}.{_PREFERRED}[{index}].preference"
        yield from common.node_selector_term_warnings(
            weighted_term.get("preference") or {}, item_path, values=True
        )


def _pod_affinity_warnings(affinity: Object, path: str) -> Iterator[str]:
    for affinity_type in ("podAffinity", "podAntiAffinity"):
        affinity_terms = affinity.get(affinity_type) or {}
        for index, term in enumerate(affinity_terms.get(_REQUIRED) or ()):
            if term.get("labelSelector") is None:
                yield f"{path}.{affinity_type}.{_REQUIRED}[{index}].labelSelector: {_NO_SELECTOR}"
        for index, weighted_term in enumerate(affinity_terms.get(_PREFERRED) or ()):
            if (weighted_term.get("podAffinityTerm") or {}).get("labelSelector") is None:
                item_path = f"{path}.{affinity_type}.{_PREFERRED}[{index}].podAffinityTerm"
                yield f"{item_path}.labelSelector: {_NO_SELECTOR}"


def _duplicate_warnings(items: list[Object] | tuple[Object, ...], field: str, path: str) -> Iterator[str]:
    seen: set[str] = set()
    for index, item in enumerate(items):
        value = item.get(field) or ""
        if value in seen:
            yield f'{path}[{index}].{field}: duplicate {field} "{value}"'
        seen.add(value)


def pvc_spec_warnings(spec: Object, path: str) -> Iterator[str]:
    """Warns about fractional storage quantities in a PVC spec."""
    resources = spec.get("resources") or {}
    for section in ("requests", "limits"):
        yield from common.fractional_bytes_warnings(
            resources.get(section), ("storage",), f"{path}.resources.{section}"
        )


def _volume_warnings(volumes: list[Object] | tuple[Object, ...], path: str) -> Iterator[str]:
    for index, volume in enumerate(volumes):
        for volume_type, source in volume.items():
            if source is None:
                continue
            if volume_type in DEPRECATED_VOLUMES:
                yield (
                    f"{path}.volumes[{index}].{_DISPLAY_NAMES.get(volume_type, volume_type)}: "
                    f"{DEPRECATED_VOLUMES[volume_type]}"
                )
            elif volume_type == "ephemeral":
                template = source.get("volumeClaimTemplate") or {}
                item_path = f"{path}.volumes[{index}].ephemeral.volumeClaimTemplate.spec"
                yield from pvc_spec_warnings(template.get("spec") or {}, item_path)
    for volume in volumes:
        yield from volume_paths.volume_path_warnings(volume)


def _security_profile_warnings(spec: Object, annotations: Object, prefix: str) -> Iterator[str]:
    """Warns about deprecated seccomp and AppArmor annotations whose fields are unset."""
    annotations_path = f"{prefix}metadata.annotations"
    pod_context = spec.get("securityContext") or {}
    if security.SECCOMP_POD in annotations and pod_context.get("seccompProfile") is None:
        yield f"{annotations_path}[{security.SECCOMP_POD}]: {_SECCOMP_WARNING}"
    for container, _ in security.containers_with_paths(spec, ""):
        security_context = container.get("securityContext") or {}
        key = f"{security.SECCOMP_CONTAINER}{container.get('name')}"
        if key in annotations and security_context.get("seccompProfile") is None:
            yield f"{annotations_path}[{key}]: {_SECCOMP_WARNING}"
        key = f"{security.APPARMOR_CONTAINER}{container.get('name')}"
        # For pods, the strategy warns when it converts the annotation.
        if prefix and key in annotations and security_context.get("appArmorProfile") is None:
            profile = pod_context.get("appArmorProfile")
            if profile is None or profile != security.apparmor_profile_from_annotation(annotations[key]):
                yield f"{annotations_path}[{key}]: {security.APPARMOR_REPLACED}"


def _container_warnings(spec: Object, path: str) -> Iterator[str]:
    ports: list[tuple[str, Object]] = []
    for container, container_path in security.containers_with_paths(spec, path):
        resources = container.get("resources")
        if resources:
            for section in ("limits", "requests"):
                if resources.get(section):
                    yield from common.fractional_bytes_warnings(
                        resources[section], _BYTE_RESOURCES, f"{container_path}.resources.{section}"
                    )
        variables = container.get("env")
        if variables and len(variables) > 1:
            yield from _shadowed_env_var_warnings(variables, f"{container_path}.env")
        ports += [
            (f"{container_path}.ports[{index}]", port)
            for index, port in enumerate(container.get("ports") or ())
        ]
    ports_by_key: dict[tuple[object, object], list[tuple[str, Object]]] = {}
    for field_path, port in ports:
        yield from _port_warnings(port, field_path, ports_by_key)
    names: dict[str, str] = {}
    for field_path, port in ports:
        name = port.get("name")
        if name and (first_path := names.setdefault(name, field_path)) != field_path:
            message = f'{field_path}: duplicate port name "{name}" with {first_path}'
            yield f"{message}, services and probes that select ports by name will use {first_path}"


def _shadowed_env_var_warnings(variables: list[Object], path: str) -> Iterator[str]:
    if len({variable.get("name") for variable in variables}) == len(variables):
        return
    seen: set[str] = set()
    for index, variable in enumerate(variables):
        name, value = variable.get("name") or "", variable.get("value") or ""
        reference = f"$({name})"
        if name in seen and (
            variable.get("valueFrom") is not None or value == reference or reference not in value
        ):
            shadow_warning = f'hides previous definition of "{name}"'
            yield f"{path}[{index}]: {shadow_warning}, which may be dropped when using apply"
        seen.add(name)


def _port_warnings(
    port: Object, path: str, ports_by_key: dict[tuple[object, object], list[tuple[str, Object]]]
) -> Iterator[str]:
    address, host = port.get("hostIP") or "", port.get("hostPort") or 0
    if address and not host:
        port_text = (
            f"{{Name:{port.get('name') or ''} HostPort:0 ContainerPort:{port.get('containerPort')} "
            f"Protocol:{port.get('protocol')} HostIP:{address}}}"
        )
        yield f"{path}: hostIP set without hostPort: {port_text}"
    same_ports = ports_by_key.setdefault((port.get("containerPort"), port.get("protocol")), [])
    for other_path, other_port in same_ports:
        other_address, other_host = other_port.get("hostIP") or "", other_port.get("hostPort") or 0
        if (address, host) == (other_address, other_host):
            yield f"{path}: duplicate port definition with {other_path}"
        elif not host or not other_host:
            yield f"{path}: overlapping port definition with {other_path}"
        elif host == other_host and bool(address) != bool(other_address):
            yield f"{path}: dangerously ambiguous port definition with {other_path}"
    # Each pair causes a warning, so the number of duplicates is bounded.
    if len(same_ports) < _MAX_REPEATED:
        same_ports.append((path, port))


def _dns_and_host_alias_ip_warnings(spec: Object, path: str) -> Iterator[str]:
    for index, server in enumerate((spec.get("dnsConfig") or {}).get("nameservers") or ()):
        yield from common.ip_warnings(server, f"{path}.dnsConfig.nameservers[{index}]")
    for index, alias in enumerate(spec.get("hostAliases") or ()):
        yield from common.ip_warnings(alias.get("ip") or "", f"{path}.hostAliases[{index}].ip")
