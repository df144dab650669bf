"""Under steady churn on the platform suite's cluster, no service keeps growing.

It takes SOAK_MINUTES, by default 20 and with FULL=1 120, of which the first quarter lets caches fill.
The cluster has only the built-in images.
All measurements are in usage.csv in the test's temporary directory.
"""

import collections
import csv
import itertools
import os
import time
import traceback
from pathlib import Path

import pytest

from tests.platform_stack import churn, usage
from tests.platform_stack.platform_site import Site, prepare_site
from tests.support.full_run import IS_FULL

_SOAK_SECONDS = 60 * float(os.environ.get("SOAK_MINUTES") or (120 if IS_FULL else 20))
_SECONDS_PER_PASS = 30
#: etcd's memory rises for about 20 minutes and then drops, so only a longer run shows its trend.
_ETCD_CYCLES_SECONDS = 90 * 60
#: Stalls with at least 250 ms of CPU time.
_BUSY_STALL = r"stalled for .* \((0\.(2[5-9]|[3-9])|[1-9])[0-9.]* s of CPU\)"
#: Those that a service causes itself, by idle work or by serving its metrics.
_AVOIDABLE_STALL = _BUSY_STALL + r"(.*component_base/memory\.py|: GET ./metrics)"


def sample(site: Site) -> dict[usage.Series, float]:
    tasks = usage.of_event_loops(site.stack.cluster, site.servers)
    assert tasks
    return usage.of_units(site.servers) | tasks


def soak(site: Site, seconds: float, record: Path) -> None:
    started_at = time.time()
    samples: dict[usage.Series, list[float]] = collections.defaultdict(list)
    failed_passes = []
    for number in itertools.takewhile(lambda _: time.time() < started_at + seconds, itertools.count(1)):
        next_pass_at = time.time() + _SECONDS_PER_PASS
        try:
            churn.run_once(site.stack.cluster, f"churn-{started_at:.0f}-{number}")
            values = sample(site)
        except Exception, pytest.fail.Exception:
            # This fails the test at its end, so that hours of measurements are not lost.
            traceback.print_exc()
            failed_passes.append(number)
            values = {}
        elapsed = time.time() - started_at
        print(f"pass {number} ended after {elapsed / 60:.1f} minutes", flush=True)
        with record.open("a") as file:
            csv.writer(file).writerows((round(elapsed), *series, value) for series, value in values.items())
        if elapsed > seconds / 4:
            for series, value in values.items():
                samples[series].append(value)
        time.sleep(max(0, next_pass_at - time.time()))

    # A unit that a timer starts is rarely running.
    most = max(map(len, samples.values()))
    assert most >= 3, "too few passes for a trend"
    steady = {series: values for series, values in samples.items() if len(values) >= max(3, most / 2)}
    for series, values in sorted(steady.items()):
        if series[2] != "PID":
            print(*series, *(f"{median:.0f}" for median in usage.medians(values)), sep="\t")
    print(*site.journal_lines(_BUSY_STALL, since=started_at), sep="\n")
    if seconds < _ETCD_CYCLES_SECONDS:
        del steady["cp1", "etcd", "memory KiB"]
    assert [series for series, values in steady.items() if usage.keeps_growing(series[2], values)] == []
    assert site.journal_lines(f"Traceback|{_AVOIDABLE_STALL}", since=started_at) == []
    assert failed_passes == []


@pytest.mark.timeout(_SOAK_SECONDS + 4 * 3600)
def test_no_service_keeps_growing(tmp_path: Path) -> None:
    with prepare_site(tmp_path, product_names=()) as site:
        site.write_inventory()
        site.kubeforge("up")
        usage.allow_scraping(site.stack.cluster)
        soak(site, _SOAK_SECONDS, tmp_path / "usage.csv")
