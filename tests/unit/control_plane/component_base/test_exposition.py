"""Our text is the library's, which stays unloaded until somebody asks for it."""

from __future__ import annotations

import random
import subprocess
import sys

import prometheus_client as library
import pytest

from control_plane.component_base import exposition, metrics


@pytest.mark.parametrize("seed", range(20))
def test_the_text_is_byte_for_byte_the_librarys(seed: int) -> None:
    chance, registry = random.Random(seed), library.CollectorRegistry()

    def words() -> str:
        return "".join(chance.choices('a\\"\n ,={}ü\t', k=chance.randrange(6)))

    def number() -> float:
        return chance.choice((0, 1, 0.25, -3, 1e-9, 123456789, 1e21, float("inf"), float("nan")))

    def made(kind, name, **more):
        labels = chance.sample(("z", "a", "with.dot"), chance.randrange(4))
        one = kind(name, words(), labels, registry=registry, **more)
        return one.labels(*(words() for _ in labels)) if labels else one

    made(library.Counter, "counted_total").inc(abs(number()))
    made(library.Gauge, "with.dot").set(number())
    made(library.Histogram, "seconds").observe(number())
    made(library.Summary, "summed").observe(number())
    made(library.Info, "build").info({"version": words()})
    made(library.Enum, "state", states=["on", "off"])
    timed = library.Metric("timed", words(), "unknown")
    timed.add_sample("timed", {}, number(), timestamp=1_700_000_000.25)
    families = [*registry.collect(), timed]

    class Collected:
        def collect(self):
            return families

    assert metrics.render_families(families) == library.generate_latest(Collected())
    assert exposition.CONTENT_TYPE == library.CONTENT_TYPE_LATEST


_SERVICE = """
import importlib, sys
from control_plane import prometheus_core
prometheus_core.load()
for package in sys.argv[1:]:
    importlib.import_module(f"control_plane.{package}.__main__")
from control_plane.component_base import metrics
text = metrics.render()
assert b"process_resident_memory_bytes " in text and b"python_info{" in text and b"python_gc_" in text
print(*sorted({"http.server", "urllib.request", "difflib", "zoneinfo"} & set(sys.modules)))

from prometheus_client import REGISTRY, Counter, generate_latest
Counter("of_a_plugin", "").inc()
assert b"of_a_plugin_total 1.0" in generate_latest(REGISTRY)
"""


def test_services_load_no_http_of_the_library_and_a_plug_in_still_gets_all_of_it() -> None:
    packages = ("kubelet", "kube_proxy", "network", "node_storage", "gateway", "log_shipper", "scheduler")
    done = subprocess.run([sys.executable, "-c", _SERVICE, *packages], capture_output=True, text=True)
    assert (done.returncode, done.stderr, done.stdout) == (0, "", "\n")
