"""Renders the components' Prometheus metrics in the text format.

prometheus_client collects them. Its own renderer is in the module with its HTTP servers and clients, which
services do not import (``lib/metrics/core_import.py``).
"""

import functools
import platform
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate

import yaml
from prometheus_client import Gauge
from prometheus_client.core import REGISTRY, Metric
from prometheus_client.metrics import disable_created_metrics
from prometheus_client.samples import Sample
from prometheus_client.utils import floatToGoString

from control_plane import GIT_VERSION, KUBERNETES_VERSION
from control_plane.api import yaml_merges
from control_plane.component_base.flags import UsageError, Values, read_file
from control_plane.lib.metrics.histogram import HistogramFamily, Series

CONTENT_TYPE = "text/plain; version=1.0.0; charset=utf-8"
#: For the types of OpenMetrics that the text format names differently, the name's suffix and the type.
_TEXT_TYPES = {
    "counter": ("_total", "counter"),
    "info": ("_info", "gauge"),
    "stateset": ("", "gauge"),
    "gaugehistogram": ("", "histogram"),
    "unknown": ("", "untyped"),
}
_INVALID_IN_METRIC_NAME = re.compile(r"^[0-9]|[^a-zA-Z0-9_:]")
_INVALID_IN_LABEL_NAME = re.compile(r"^[0-9]|[^a-zA-Z0-9_]")
_UNEXPECTED = "unexpected"
#: The number of samples or histograms in a piece of the text, which takes a few milliseconds to render.
_PIECE_SIZE = 100

# Upstream's components have no _created series.
disable_created_metrics()  # type: ignore[no-untyped-call]


def _export_build_info() -> None:
    """Every component reports its version, so that an alert can compare them."""
    major, minor, _ = KUBERNETES_VERSION.removeprefix("v").split(".")
    machine = platform.machine()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
    labels = {
        "major": major,
        "minor": minor,
        "git_version": GIT_VERSION,
        "git_commit": "",
        "git_tree_state": "clean",
        "build_date": "1970-01-01T00:00:00Z",
        "go_version": f"python{platform.python_version()}",
        "compiler": platform.python_implementation().lower(),
        "platform": f"linux/{architecture}",
    }
    text = "Always 1. The labels have the component's version and platform."
    Gauge("kubernetes_build_info", text, list(labels)).labels(**labels).set(1)


_export_build_info()


def render() -> bytes:
    """The whole registry in the text exposition format."""
    return render_families(REGISTRY.collect())


def render_families(families: Iterable[Metric]) -> bytes:
    """Renders metrics that are already collected."""
    return b"".join(render_pieces(families))


def render_pieces(families: Iterable[Metric]) -> Iterator[bytes]:
    """Renders collected metrics a little at a time, so that the caller can pause in between."""
    for family in families:
        yield _render_header(family)
        if isinstance(family, HistogramFamily) and family.series:
            for start in range(0, len(family.series), _PIECE_SIZE):
                yield _render_histograms(family.name, family.series[start : start + _PIECE_SIZE])
            continue
        for start in range(0, len(family.samples), _PIECE_SIZE):
            yield _render_samples(family, family.samples[start : start + _PIECE_SIZE])


def _render_header(family: Metric) -> bytes:
    suffix, text_type = _TEXT_TYPES.get(family.type, ("", family.type))
    name = _metric_name(family.name + suffix)
    documentation = family.documentation.replace("\\", "\\\\").replace("\n", "\\n")
    return f"# HELP {name} {documentation}\n# TYPE {name} {text_type}\n".encode()


def _render_samples(family: Metric, samples: list[Sample]) -> bytes:
    """Renders some of a family's samples."""
    lines: list[str] = []
    for sample in map(_with_formatted_bound, samples) if family.type == "histogram" else samples:
        pairs = [f'{_label_name(label)}="{_escape(value)}"' for label, value in sorted(sample.labels.items())]
        selector = f"{{{','.join(pairs)}}}" if pairs else ""
        value = floatToGoString(sample.value)  # type: ignore[no-untyped-call]
        timestamp = "" if sample.timestamp is None else f" {int(float(sample.timestamp) * 1000)}"
        lines.append(f"{_metric_name(sample.name)}{selector} {value}{timestamp}\n")
    return "".join(lines).encode()


def _metric_name(name: str) -> str:
    return name if name.isascii() and name.isidentifier() else _INVALID_IN_METRIC_NAME.sub("_", name)


def _label_name(name: str) -> str:
    return name if name.isascii() and name.isidentifier() else _INVALID_IN_LABEL_NAME.sub("_", name)


def _with_formatted_bound(sample: Sample) -> Sample:
    bound = sample.labels.get("le", _UNEXPECTED)
    if bound == _UNEXPECTED:
        return sample
    return sample._replace(labels={**sample.labels, "le": _format_bound(float(bound))})


@functools.cache
def _format_bound(bound: float) -> str:
    """Formats ``le`` as Go does. Prometheus 2 compares labels as text, and rules ask for ``le="1"``."""
    return str(floatToGoString(bound)).removesuffix(".0")  # type: ignore[no-untyped-call]


def _render_histograms(name: str, histograms: Sequence[Series]) -> bytes:
    """Formats each histogram's labels once. The library would format them again for every bucket."""
    lines: list[str] = []
    for labels, bounds, counts, total in histograms:
        pairs = [f'{label}="{_escape(value)}"' for label, value in sorted(labels.items())]
        position = sum(label < "le" for label in labels)
        before = ",".join([*pairs[:position], 'le="'])
        after = ",".join(['"', *pairs[position:]])
        lines += [
            f"{name}_bucket{{{before}{bound}{after}}} {count}.0\n"
            for bound, count in zip((*map(_format_bound, bounds), "+Inf"), accumulate(counts), strict=True)
        ]
        selector = f"{{{','.join(pairs)}}}" if pairs else ""
        lines.append(f"{name}_count{selector} {sum(counts)}.0\n{name}_sum{selector} {total}\n")
    return "".join(lines).encode()


def _escape(value: str) -> str:
    return value.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')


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
            document = yaml_merges.safe_load(read_file(manifest, "allow-metric-labels-manifest")) or {}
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
