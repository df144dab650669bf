"""Restricts a namespace's pods to certain nodes, by annotation or by configuration file.

Source: kubernetes/plugin/pkg/admission/podnodeselector/admission.go.
"""

from collections.abc import Mapping
from typing import Final

from control_plane.api import errors, meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.lib import go_json

ANNOTATION: Final = "scheduler.alpha.kubernetes.io/node-selector"
SECTION: Final = "podNodeSelectorPluginConfig"
CLUSTER_DEFAULT: Final = "clusterDefaultNodeSelector"
_CONFLICT: Final = "pod node label selector conflicts with its namespace node label selector"


def read_configuration(document: Object | None) -> dict[str, str]:
    """Returns the selectors by namespace, including ``clusterDefaultNodeSelector``.

    Raises: ValueError.
    """
    if document is None:
        return {}
    unknown_keys = sorted(key for key in document if key.casefold() != SECTION.casefold())
    if unknown_keys:
        raise ValueError(f"PodNodeSelector: unknown field {unknown_keys[0]!r} (did you mean {SECTION!r}?)")
    section = go_json.fold_keys(document, (SECTION,)).get(SECTION) or {}
    if not isinstance(section, dict) or not all(isinstance(value, str) for value in section.values()):
        raise ValueError(f"PodNodeSelector: {SECTION}: expected a map of namespaces to node selectors")
    for namespace, text in section.items():
        try:
            parse_selector_labels(text)
        except ValueError as error:
            raise ValueError(f"PodNodeSelector: {SECTION}.{namespace}: {error}") from error
    return dict(section)


def parse_selector_labels(selector: str) -> dict[str, str]:
    """Parses ``a=b,c=d`` into a mapping.

    Raises: ValueError with upstream's text.
    """
    labels: dict[str, str] = {}
    if not selector:
        return labels
    for item in selector.split(","):
        parts = item.split("=")
        if len(parts) != 2:
            raise ValueError(f"invalid selector: [{' '.join(parts)}]")
        key, value = parts[0].strip(), parts[1].strip()
        problems = [
            errors.field_invalid("<nil>", key, message) for message in validation_names.is_qualified_name(key)
        ]
        problems += [
            errors.field_invalid("<nil>", value, message)
            for message in validation_names.is_label_value(value)
        ]
        if problems:
            raise ValueError(str(problems[0]))
        labels[key] = value
    return labels


def _labels_conflict(left: Mapping[str, str], right: Mapping[str, str]) -> bool:
    return any(right.get(key, value) != value for key, value in left.items())


class PodNodeSelector(plugin.Plugin):
    """Merges the namespace's node selector into new pods and rejects conflicts."""

    name = "PodNodeSelector"
    mutates = {plugin.PODS: plugin.CREATE}
    validates = {plugin.PODS: plugin.CREATE}

    def __init__(self, cache: objects.Objects, configuration: Object | None = None) -> None:
        """Reads the configured selectors.

        Raises: ValueError.
        """
        self._object_cache = cache
        self._selectors_by_namespace = read_configuration(configuration)

    async def _namespace_selector(self, attributes: AdmissionAttributes) -> dict[str, str]:
        namespace = await self._object_cache.get("namespaces", "", attributes.namespace)
        if namespace is None:
            raise errors.not_found("namespaces", attributes.namespace)
        text = meta.annotations_of(namespace).get(ANNOTATION)
        if text is None:
            text = self._selectors_by_namespace.get(CLUSTER_DEFAULT, "")
        try:
            return parse_selector_labels(text)
        except ValueError as error:
            raise plugin.unknown_error(str(error)) from error

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        namespace_selector = await self._namespace_selector(attributes)
        spec = attributes.object["spec"]
        pod_selector = spec.get("nodeSelector") or {}
        if _labels_conflict(namespace_selector, pod_selector):
            raise plugin.forbidden_error(attributes, _CONFLICT)
        if namespace_selector:
            spec["nodeSelector"] = {**namespace_selector, **pod_selector}
        self._check_whitelist(attributes)

    async def validate(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        pod_selector = attributes.object["spec"].get("nodeSelector") or {}
        if _labels_conflict(await self._namespace_selector(attributes), pod_selector):
            raise plugin.forbidden_error(attributes, _CONFLICT)
        self._check_whitelist(attributes)

    def _check_whitelist(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        whitelist = parse_selector_labels(self._selectors_by_namespace.get(attributes.namespace, ""))
        pod_selector = attributes.object["spec"].get("nodeSelector") or {}
        if whitelist and any(whitelist.get(key) != value for key, value in pod_selector.items()):
            raise plugin.forbidden_error(
                attributes, "pod node label selector labels conflict with its namespace whitelist"
            )
