"""Computes a container's environment variables from its spec and the objects it refers to.

Source: kubernetes pkg/kubelet/kubelet_pods.go (makeEnvironmentVariables), pkg/kubelet/envvars/envvars.go.
"""

import base64
import functools
from collections import ChainMap
from collections.abc import Callable, Iterable, Iterator, Mapping

import msgspec

from control_plane.api import meta, v1, validation_names
from control_plane.node.kubelet import limits, pod_util, resource_conversion, variable_expansion
from control_plane.node.kubelet.downward_api import DownwardApiValues as DownwardApiValues
from control_plane.node.kubelet.downward_api import resolve_field_ref, resolve_resource_field_ref
from control_plane.node.kubelet.environment_errors import ContainerEnvError
from control_plane.node.kubelet.service_links import service_environment


class Environment(msgspec.Struct, frozen=True):
    """The resolved variables and skipped invalid names. Non-UTF-8 Secret data uses ``surrogateescape``."""

    values: dict[str, str]
    skipped: tuple[str, ...] = ()


type Lookup = Callable[[str, str], meta.Object | None]
"""(kind, name) -> the ConfigMap or Secret of the pod's namespace, None where there is none."""
type FileValue = Callable[[str, str, str], str]
"""Reads a variable from an env file, given volume, path and key. A missing one is empty."""


def build_environment(
    pod: v1.Pod,
    container: v1.Container,
    facts: DownwardApiValues,
    services: Iterable[v1.Service],
    lookup: Lookup,
    file_value: FileValue,
) -> Environment:
    """Builds a container's environment.

    Raises: ContainerEnvError if a required reference is missing; TooLarge.
    """
    enable_service_links = pod_util.spec_of(pod).get("enableServiceLinks") is not False
    service_values = service_environment(services, meta.namespace_of(pod), enable_service_links)
    values: dict[str, str] = {}
    skipped_keys: list[str] = []
    length = count = 0

    def charge(name: str, value: str) -> None:
        nonlocal length, count
        length, count = length + len(name) + len(value), count + 1
        if length > limits.EXPANDED_LENGTH:
            raise variable_expansion.TooLarge
        if count > limits.ENV_VARIABLES:
            raise ContainerEnvError(f"env and envFrom set more than {limits.ENV_VARIABLES} variables")

    for source in container.get("envFrom") or ():
        for key, text in _env_from_entries(source, lookup):
            name = (source.get("prefix") or "") + key
            charge(name, text)
            if validation_names.is_relaxed_env_var_name(name):
                skipped_keys.append(key)
            else:
                values[name] = text
    variables, resolver = (
        ChainMap(values, service_values),
        _ValueResolver(pod, container, facts, lookup, file_value),
    )
    for entry in container.get("env") or ():
        if entry.get("valueFrom"):
            value = resolver.resolve(entry["valueFrom"])
        else:
            value = variable_expansion.expand(str(entry.get("value") or ""), variables)
        if value is not None:
            charge(entry["name"], value)
            values[entry["name"]] = value
    for name, value in service_values.items():
        values.setdefault(name, value)
    return Environment(values, tuple(skipped_keys))


def _env_from_entries(source: v1.EnvFromSource, lookup_object: Lookup) -> Iterator[tuple[str, str]]:
    for reference, kind in ((source.get("configMapRef"), "ConfigMap"), (source.get("secretRef"), "Secret")):
        if not reference:
            continue
        obj = lookup_object(kind, reference["name"])
        if obj is None:
            if reference.get("optional"):
                continue
            raise ContainerEnvError(f'{kind.lower()} "{reference["name"]}" not found')
        yield from config_map_or_secret_data(kind, obj).items()


def config_map_or_secret_data(kind: str, obj: meta.Object) -> dict[str, str]:
    """Returns the data of a ConfigMap or Secret as text."""
    data: dict[str, str] = obj.get("data") or {}
    if kind == "ConfigMap":
        return data
    return {key: _decode_secret_value(value) for key, value in data.items()}


def _decode_secret_value(value: str) -> str:
    return base64.b64decode(value).decode("utf-8", "surrogateescape")


class _ValueResolver:
    """Resolves the ``valueFrom`` sources of one container."""

    def __init__(
        self,
        pod: v1.Pod,
        container: v1.Container,
        facts: DownwardApiValues,
        lookup: Lookup,
        file_value: FileValue,
    ) -> None:
        self._pod = pod
        self._container = container
        self._facts = facts
        self._lookup = lookup
        self._file_value = file_value

    @functools.cached_property
    def _containers_by_name(self) -> Mapping[str, v1.Container]:
        return {container["name"]: container for container in pod_util.all_containers(self._pod)}

    @functools.cached_property
    def _default_limits(self) -> Mapping[str, str]:
        return {**self._facts.allocatable, **resource_conversion.pod_level_limits(self._pod)}

    def resolve(self, source: v1.EnvVarSource) -> str | None:
        """Returns the value, or None for a missing optional one. Raises ContainerEnvError."""
        if "fieldRef" in source:
            return resolve_field_ref(self._pod, source["fieldRef"]["fieldPath"], self._facts)
        if "resourceFieldRef" in source:
            reference = source["resourceFieldRef"]
            name = reference.get("containerName")
            owner = self._containers_by_name.get(name) if name else self._container
            if owner is None:
                raise ContainerEnvError(f"container {name} not found")
            return resolve_resource_field_ref(owner, reference, self._default_limits)
        if "fileKeyRef" in source:
            return _resolve_file_key_ref(source["fileKeyRef"], self._file_value)
        for selector, kind in (
            (source.get("configMapKeyRef"), "ConfigMap"),
            (source.get("secretKeyRef"), "Secret"),
        ):
            if selector:
                return _resolve_key_ref(self._pod, kind, selector, self._lookup)
        raise ContainerEnvError(f"environment source {', '.join(source)} is not supported by this kubelet")


def _resolve_file_key_ref(reference: v1.FileKeySelector, file_value: FileValue) -> str | None:
    path, key = reference["path"], reference["key"]
    value = file_value(reference["volumeName"], path, key)
    if not value and not reference.get("optional"):
        raise ContainerEnvError(f'environment variable key "{key}" not found in file "{path}"')
    return value or None


def _resolve_key_ref(
    pod: v1.Pod, kind: str, reference: v1.ConfigMapKeySelector | v1.SecretKeySelector, lookup_object: Lookup
) -> str | None:
    name, key, is_optional = reference["name"], reference["key"], reference.get("optional")
    obj = lookup_object(kind, name)
    if obj is None:
        if is_optional:
            return None
        raise ContainerEnvError(f'{kind.lower()} "{name}" not found')
    data: Mapping[str, str] = obj.get("data") or {}
    if key not in data:
        if is_optional:
            return None
        raise ContainerEnvError(f"couldn't find key {key} in {kind} {meta.namespace_of(pod)}/{name}")
    return data[key] if kind == "ConfigMap" else _decode_secret_value(data[key])
