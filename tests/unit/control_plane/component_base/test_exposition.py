"""The metrics that services export."""

import re
import subprocess
import sys
from types import SimpleNamespace

import prometheus_client as library
from hypothesis import given
from hypothesis import strategies as st

from control_plane.component_base import metrics
from control_plane.lib.metrics.histogram import LabeledHistograms


def test_collected_families_are_rendered_without_created_series() -> None:
    counter = library.Counter("calls_total", "Calls.", registry=None)
    counter.inc()
    text = metrics.render_families(counter.collect())
    assert text == b"# HELP calls_total Calls.\n# TYPE calls_total counter\ncalls_total 1.0\n"


_NAMES = st.text("aZ_:0.é", min_size=1, max_size=4)
_TEXTS = st.text('a"\\\n é', max_size=4)
_TYPES = ("counter", "gauge", "summary", "histogram", "gaugehistogram", "unknown", "info", "stateset")
_SAMPLES = st.tuples(
    st.dictionaries(_NAMES, _TEXTS), st.floats() | st.integers(0, 2**63), st.none() | st.floats(0, 2e9)
)


@given(_NAMES, _TEXTS, st.sampled_from(_TYPES), st.lists(_SAMPLES, max_size=3))
def test_text_is_what_the_library_would_render(name, documentation, metric_type, samples) -> None:
    family = library.Metric(name, documentation, metric_type)
    for labels, value, timestamp in samples:
        family.add_sample(name, labels, value, timestamp)
    expected = library.generate_latest(SimpleNamespace(collect=lambda: [family]))
    assert metrics.render_families([family]) == expected
    assert metrics.CONTENT_TYPE == library.CONTENT_TYPE_LATEST


def test_our_histogram_is_rendered_like_the_librarys_with_upstreams_bounds() -> None:
    names, bounds = ("verb", "code"), (5e-7, 0.5, 1.0, 1e6)
    ours = LabeledHistograms("seconds", "Time.", names, bounds)
    theirs = library.Histogram("seconds", "Time.", names, buckets=bounds, registry=None)
    for number in range(250):  # More than one piece of the text.
        labels = (f'a "quoted" \\ and\n{number}', "200")
        for value in (0.5, float(number), 2e6 / 4096, 0.0):
            ours[labels].observe(value)
            theirs.labels(*labels).observe(value)
    text = metrics.render_families(ours.collect())
    assert text == metrics.render_families(theirs.collect())
    assert re.findall(rb'le="(.*?)"', text)[:5] == [b"5e-07", b"0.5", b"1", b"1e+06", b"+Inf"]
    (family,) = ours.collect()
    assert len(family.samples) == 250 * 7 and metrics.render_families([family]) == text


_SERVICE = """
import importlib, sys
for package in sys.argv[1:]:
    importlib.import_module(f"control_plane.{package}.__main__")
from control_plane.component_base import metrics
text = metrics.render()
assert b"process_resident_memory_bytes " in text and b"python_info{" in text and b"python_gc_" in text
print(*sorted({"difflib", "zoneinfo"} & set(sys.modules)))

from prometheus_client import REGISTRY, Counter, generate_latest
Counter("of_a_plugin", "").inc()
assert b"of_a_plugin_total 1.0" in generate_latest(REGISTRY)
"""


def test_services_export_process_and_plugin_metrics_and_skip_unused_imports() -> None:
    nodes = ("kubelet", "kube_proxy", "network", "storage", "gateway", "log_shipper")
    packages = (*(f"node.{name}" for name in nodes), "scheduler")
    result = subprocess.run([sys.executable, "-c", _SERVICE, *packages], capture_output=True, text=True)
    assert (result.returncode, result.stderr, result.stdout) == (0, "", "\n")
