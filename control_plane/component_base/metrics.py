"""Renders the components' Prometheus metrics in the text format, with prometheus_client."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import yaml
from prometheus_client.core import REGISTRY, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.metrics import disable_created_metrics
from prometheus_client.samples import Sample

from control_plane.component_base.flags import UsageError, Values, read_file

CONTENT_TYPE = CONTENT_TYPE_LATEST
_UNEXPECTED = "unexpected"

# Upstream's components have no _created series.
disable_created_metrics()  # type: ignore[no-untyped-call]


def render() -> bytes:
    """The whole registry in the text exposition format."""
    return render_families(REGISTRY.collect())


def render_families(families: Iterable[Metric]) -> bytes:
    """Renders metrics that are already collected."""
    return generate_latest(_Collected(families))


class _Collected:
    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


class FilteredRegistry:
    """A collector that applies ``--disabled-metrics`` and ``--allow-metric-labels`` to the registry."""

    def __init__(self, values: Values) -> None:
        """Reads the flags.

        Raises: UsageError for label lists that cannot be read.
        """
        self._disabled_metrics = frozenset(values.get_string_list("disabled-metrics"))
        self._allowed_label_values = _allowed_labels(values)

    def collect(self) -> Iterable[Metric]:
        for family in REGISTRY.collect():
            name = f"{family.name}_total" if family.type == "counter" else family.name
            if name in self._disabled_metrics or family.name in self._disabled_metrics:
                continue
            allowed_values = self._allowed_label_values.get(name)
            if allowed_values:
                family.samples = [_with_allowed_labels(sample, allowed_values) for sample in family.samples]
            yield family


def _with_allowed_labels(sample: Sample, allowed_values: Mapping[str, frozenset[str]]) -> Sample:
    labels = {
        name: _UNEXPECTED if name in allowed_values and value not in allowed_values[name] else value
        for name, value in sample.labels.items()
    }
    return sample._replace(labels=labels)


def _allowed_labels(values: Values) -> dict[str, dict[str, frozenset[str]]]:
    pairs: dict[str, str] = {}
    manifest = values.get_string("allow-metric-labels-manifest")
    if manifest:
        try:
            document = yaml.safe_load(read_file(manifest, "allow-metric-labels-manifest")) or {}
        except yaml.YAMLError as error:
            raise UsageError(f"--allow-metric-labels-manifest {manifest}: {error}") from error
        if not isinstance(document, dict) or not all(isinstance(value, str) for value in document.values()):
            raise UsageError(f"--allow-metric-labels-manifest {manifest}: expected metric,label: values")
        pairs.update(document)
    for text in values.get_string_list("allow-metric-labels"):
        key, separator, value = text.partition("=")
        if not separator:
            raise UsageError(f'--allow-metric-labels: "{text}" must be formatted as metric,label=values')
        pairs[key] = value
    result: dict[str, dict[str, frozenset[str]]] = {}
    for key, value in pairs.items():
        metric, comma, label = key.partition(",")
        if not comma or not metric.strip() or not label.strip():
            raise UsageError(f'--allow-metric-labels: "{key}" must be a metric and a label')
        allowed_values = frozenset(item.strip() for item in value.strip("'\"").split(","))
        result.setdefault(metric.strip(), {})[label.strip()] = allowed_values
    return result
