"""Applies per-namespace default tolerations and toleration allowlists.

Source: kubernetes/plugin/pkg/admission/podtolerationrestriction/admission.go, pkg/util/tolerations.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from control_plane.api import errors, meta, toleration_annotations
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.component_base import configfile

API_VERSION: Final = "podtolerationrestriction.admission.k8s.io/v1alpha1"
DEFAULTS: Final = "scheduler.alpha.kubernetes.io/defaultTolerations"
WHITELIST: Final = "scheduler.alpha.kubernetes.io/tolerationsWhitelist"
_MEMORY_PRESSURE: Final = {
    "key": "node.kubernetes.io/memory-pressure",
    "operator": "Exists",
    "effect": "NoSchedule",
}
_EFFECTS: Final = ("NoExecute", "NoSchedule", "PreferNoSchedule")


class Toleration(msgspec.Struct, rename="camel", forbid_unknown_fields=True, omit_defaults=True):
    """A toleration in the plugin's configuration."""

    key: str = ""
    operator: str = ""
    value: str = ""
    effect: str = ""
    toleration_seconds: int | None = None


class Configuration(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The cluster-wide settings, for namespaces without toleration annotations."""

    default: tuple[Toleration, ...] = ()
    whitelist: tuple[Toleration, ...] = ()


def read_configuration(document: Object | None) -> Configuration:
    """Decodes and validates the plugin's configuration.

    Raises: UsageError, ValueError for an invalid configuration.
    """
    if document is None:
        return Configuration()
    actual_type = (document.get("apiVersion"), document.get("kind"))
    if actual_type != (API_VERSION, "Configuration"):
        text = f"PodTolerationRestriction: expected {API_VERSION}, Configuration"
        raise ValueError(f"{text}, found {actual_type[0]}, {actual_type[1]}")
    body = {key: value for key, value in document.items() if key not in ("apiVersion", "kind", "metadata")}
    configuration = configfile.decode(body, Configuration, "PodTolerationRestriction")
    problems: list[FieldError] = []
    for field in ("default", "whitelist"):
        for index, toleration in enumerate(getattr(configuration, field)):
            path = f"{field}[{index}]"
            if toleration.operator not in ("", "Equal", "Exists"):
                supported_operators = ("Equal", "Exists")
                problems.append(
                    errors.field_not_supported(f"{path}.operator", toleration.operator, supported_operators)
                )
            if toleration.effect and toleration.effect not in _EFFECTS:
                problems.append(errors.field_not_supported(f"{path}.effect", toleration.effect, _EFFECTS))
    if problems:
        raise ValueError("PodTolerationRestriction: " + plugin.format_aggregate(map(str, problems)))
    return configuration


def _tolerations_equal(left: Object, right: Object) -> bool:
    return left.get("tolerationSeconds") == right.get("tolerationSeconds") and all(
        (left.get(field) or "") == (right.get(field) or "")
        for field in ("key", "operator", "value", "effect")
    )


def is_toleration_superset(superset: Object, subset: Object) -> bool:
    """Whether ``superset`` tolerates everything that ``subset`` does."""
    if _tolerations_equal(superset, subset):
        return True
    operator = superset.get("operator") or "Equal"
    same_key = (subset.get("key") or "") == (superset.get("key") or "")
    if not same_key and (superset.get("key") or operator != "Exists"):
        return False
    if superset.get("effect") and subset.get("effect") != superset["effect"]:
        return False
    if superset.get("effect") == "NoExecute" and superset.get("tolerationSeconds") is not None:
        seconds = subset.get("tolerationSeconds")
        if seconds is None or seconds > superset["tolerationSeconds"]:
            return False
    if operator == "Exists":
        return True
    return (
        operator == "Equal"
        and (subset.get("operator") or "Equal") == "Equal"
        and (subset.get("value") or "") == (superset.get("value") or "")
    )


def merge_tolerations(first: Sequence[Object], second: Sequence[Object]) -> list[Object]:
    """Concatenates two lists and drops the tolerations that another one covers."""
    all_tolerations = [*first, *second]
    merged_tolerations: list[Object] = []
    for index, toleration in enumerate(all_tolerations):
        if any(
            is_toleration_superset(existing_toleration, toleration)
            for existing_toleration in merged_tolerations
        ):
            continue
        later_tolerations = all_tolerations[index + 1 :]
        if any(
            not _tolerations_equal(toleration, other_toleration)
            and is_toleration_superset(other_toleration, toleration)
            for other_toleration in later_tolerations
        ):
            continue
        merged_tolerations.append(toleration)
    return merged_tolerations


class PodTolerationRestriction(plugin.Plugin):
    """Adds the namespace's default tolerations to pods and rejects those outside its allowlist."""

    name = "PodTolerationRestriction"
    mutates = {plugin.PODS: plugin.WRITE}
    validates = {plugin.PODS: plugin.WRITE}

    def __init__(self, cache: objects.Objects, configuration: Object | None = None) -> None:
        """Reads the cluster-wide defaults and allowlist.

        Raises: UsageError, ValueError.
        """
        self._object_cache = cache
        config = read_configuration(configuration)
        self._default_tolerations: list[Object] = [msgspec.to_builtins(item) for item in config.default]
        self._allowed_tolerations: list[Object] = [msgspec.to_builtins(item) for item in config.whitelist]

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        spec = attributes.object["spec"]
        added_tolerations: list[Object] = []
        if attributes.operation == "CREATE":
            defaults = await self._namespace_tolerations(attributes, DEFAULTS)
            added_tolerations += self._default_tolerations if defaults is None else defaults
        if not _is_best_effort(spec):
            added_tolerations.append(_MEMORY_PRESSURE)
        if added_tolerations:
            spec["tolerations"] = merge_tolerations(
                spec.get("tolerations") or (), [dict(item) for item in added_tolerations]
            )
        await self.validate(attributes)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        tolerations = attributes.object["spec"].get("tolerations") or ()
        if not tolerations:
            return
        whitelist, scope = await self._namespace_tolerations(attributes, WHITELIST), "namespace"
        if whitelist is None:
            whitelist, scope = self._allowed_tolerations, "cluster"
        if whitelist and not all(
            any(is_toleration_superset(allowed, toleration) for allowed in whitelist)
            for toleration in tolerations
        ):
            raise plugin.unknown_error(
                "pod tolerations (possibly merged with namespace default tolerations) conflict with its "
                f"{scope} whitelist"
            )

    async def _namespace_tolerations(
        self, attributes: AdmissionAttributes, annotation: str
    ) -> list[Object] | None:
        """Returns the tolerations in a namespace annotation, or None if the annotation is absent."""
        namespace = await self._object_cache.get("namespaces", "", attributes.namespace)
        if namespace is None:
            raise errors.not_found("namespaces", attributes.namespace)
        text = meta.annotations_of(namespace).get(annotation)
        if text is None:
            return None
        try:
            return toleration_annotations.decode(text or "[]", reject_unknown_keys=True)
        except ValueError as error:
            raise plugin.unknown_error(str(error)) from error


def _is_best_effort(spec: Object) -> bool:
    owners = (spec, *(spec.get("containers") or ()), *(spec.get("initContainers") or ()))
    for owner in owners:
        resources = owner.get("resources") or {}
        for field in ("requests", "limits"):
            if any(str((resources.get(field) or {}).get(name, "0")) != "0" for name in ("cpu", "memory")):
                return False
    return True
