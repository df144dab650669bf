"""Metrics as Prometheus' text, as prometheus_client writes it. Why not by that: see ``prometheus_core.py``.

Source: prometheus.io/docs/instrumenting/exposition_formats.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator

from prometheus_client.core import Metric, Sample
from prometheus_client.openmetrics.exposition import escape_label_name, escape_metric_name
from prometheus_client.utils import floatToGoString

CONTENT_TYPE = "text/plain; version=1.0.0; charset=utf-8"
#: By the library's type: the text's, and what the family's name ends in.
_TYPES = {
    "counter": ("counter", "_total"),
    "info": ("gauge", "_info"),
    "stateset": ("gauge", ""),
    "gaugehistogram": ("histogram", ""),
    "unknown": ("untyped", ""),
}
_label_name = functools.lru_cache(1024)(escape_label_name)


def text(families: Iterable[Metric]) -> bytes:
    return "".join(line for family in families for line in _lines(family)).encode()


def _lines(family: Metric) -> Iterator[str]:
    kind, ending = _TYPES.get(family.type, (family.type, ""))
    name = escape_metric_name(family.name + ending)
    yield f"# HELP {name} {_escaped(family.documentation)}\n# TYPE {name} {kind}\n"
    yield from map(_line, family.samples)


def _line(sample: Sample) -> str:
    labels = ",".join(f"{_label_name(key)}={_quoted(value)}" for key, value in sorted(sample.labels.items()))
    series = escape_metric_name(sample.name) + (f"{{{labels}}}" if labels else "")
    moment = "" if sample.timestamp is None else f" {int(float(sample.timestamp) * 1000)}"
    return f"{series} {floatToGoString(sample.value)}{moment}\n"  # type: ignore[no-untyped-call]


def _escaped(words: str) -> str:
    return words.replace("\\", r"\\").replace("\n", r"\n")


def _quoted(value: str) -> str:
    return '"' + _escaped(value).replace('"', r"\"") + '"'
