"""A pytest plugin that puts every test into one tier, gives it a timeout, and fails unexpected skips in CI.

| marker | runs in | may need |
| --- | --- | --- |
| ``tier1`` | ``make test`` | Python, kubectl and helm; for the single-node cluster, root |
| ``tier2`` | ``.ci/run`` | root and Debian's packages |
| ``tier3`` | ``make test-all`` | Go, qemu, a lot of time |

A test's directory decides its suite, and the test runs in the first tier that tests/suites.toml gives that
directory. The markers ``tier2`` and ``tier3`` postpone it to a later tier of the same suite. So does a need:
a component test with etcd waits for tier 2, and a parity test with upstream's binaries for tier 3.
"""

import functools
import os
import platform
import re
from collections.abc import Generator

import pytest

from scripts import suite_table

MARKERS = ("tier1", "tier2", "tier3")
#: Seconds for a test and its fixtures, unless it has the marker ``timeout`` or pytest has ``--timeout``. They
#: only stop a test that hangs, so they are far more than the slowest one needs on a busy machine.
TIMEOUTS = {"tier1": 600, "tier2": 1800, "tier3": 4 * 3600}
#: Tests in these directories install a cluster, and get at least these seconds.
_CLUSTER_PATHS, _CLUSTER_TIMEOUT = ("tests/e2e/", "tests/convergence/"), 3600
_SUITES = suite_table.load_suites()
#: Tests that may skip in CI: the start of the test's ID, the start of its reason, and why that is acceptable.
ALLOWED_SKIPS = (
    ("tests/e2e/test_migrated_settings.py", "needs coredns", "Debian 12 does not package CoreDNS"),
    (
        "tests/component/kube_proxy/test_kube_proxy_ipvs.py",
        "this machine lacks ipvsadm, or its kernel IPVS",
        "not every kernel has IPVS; `make test-emulated` runs these tests on one that does",
    ),
    (
        "tests/component/kubelet/test_kubelet_runtime_features.py",
        "needs containerd 2",
        "Debian 12 ships containerd 1.6",
    ),
    (
        "tests/component/kubelet/test_kubelet_runtime_features.py",
        "the kernel has no room for huge pages",
        "huge pages cannot always be reserved on a running kernel",
    ),
    (
        "tests/component/kubelet/test_kubelet_runtime_features.py",
        "containerd 2 has user namespaces",
        "it tests the error of an older containerd than GitHub's runners have",
    ),
    (
        "tests/component/kubelet/test_kubelet_resource_claims.py",
        "containerd knows CDI devices",
        "it tests the error of containerd 1.6, which only Debian 12 ships",
    ),
    (
        "tests/component/kubelet/test_kubelet_devices.py",
        "containerd knows CDI devices",
        "it tests the error of containerd 1.6, which only Debian 12 ships",
    ),
)
#: The reason of tests that need a kubectl or helm from that script, which has only x86-64 binaries.
_MISSING_CLIENT = "is not there: scripts/fetch_clients.py"


@functools.cache
def _tiers_that_run(path: str) -> list[int]:
    """Tests outside the tiered suites count as tier 3."""
    return sorted(suite.tier for suite in _SUITES if suite.tier and suite.contains(path)) or [3]


def tier_of(path: str, *, postponed_to: int | None = None) -> int:
    tiers = _tiers_that_run(path)
    if postponed_to and postponed_to not in tiers:
        raise pytest.UsageError(
            f"A test in {path} is marked for tier {postponed_to}, in which no suite runs that directory. "
            "Remove the marker, or add the tier to the suite in tests/suites.toml."
        )
    return postponed_to or tiers[0]


def _needs_etcd(item: pytest.Item) -> bool:
    """Whether a test needs etcd, through a fixture or a parameter that selects a fixture's backend."""
    parameters = getattr(getattr(item, "callspec", None), "params", {}).values()
    fixtures = {"etcd_server", "etcd_cluster"} & set(getattr(item, "fixturenames", ()))
    return item.nodeid.startswith("tests/component/") and bool(
        fixtures or any(isinstance(value, str) and value == "etcd" for value in parameters)
    )


def _needs_upstream(item: pytest.Item) -> bool:
    return item.nodeid.startswith("tests/parity/") and "upstream" in getattr(item, "fixturenames", ())


def pytest_configure(config: pytest.Config) -> None:
    for marker in MARKERS:
        config.addinivalue_line("markers", f"{marker}: see tests/tiers.py")


def pytest_itemcollected(item: pytest.Item) -> None:
    path = item.nodeid.partition("::")[0]
    markers = [marker for marker in MARKERS if item.get_closest_marker(marker)]
    if markers:
        tier_of(path, postponed_to=MARKERS.index(markers[-1]) + 1)
    else:
        earliest_tier = 3 if _needs_upstream(item) else 2 if _needs_etcd(item) else 1
        item.add_marker(f"tier{max(tier_of(path), earliest_tier)}")
    # Of a function's marker and a parameter's, the later tier counts.
    item.own_markers[:] = [marker for marker in item.own_markers if marker.name not in markers[:-1]]
    _set_timeout(item)


def timeout_of(path: str, tier_marker: str) -> int:
    return max(TIMEOUTS[tier_marker], _CLUSTER_TIMEOUT if path.startswith(_CLUSTER_PATHS) else 0)


def _set_timeout(item: pytest.Item) -> None:
    if item.config.getoption("timeout") is None and not item.get_closest_marker("timeout"):
        tier_marker = max(marker for marker in MARKERS if item.get_closest_marker(marker))
        item.add_marker(pytest.mark.timeout(timeout_of(item.nodeid, tier_marker)))


def _fail_unexpected_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not report.skipped or os.environ.get("CI", "").lower() in ("", "0", "false"):
        return
    reason = re.sub("^Skipped: ", "", report.longrepr[2]) if isinstance(report.longrepr, tuple) else "xfail"
    if _MISSING_CLIENT in reason and platform.machine() != "x86_64":
        return
    if not any(report.nodeid.startswith(test) and reason.startswith(text) for test, text, _ in ALLOWED_SKIPS):
        report.outcome = "failed"
        report.longrepr = (
            f"Skipped in CI: {reason}\n"
            "Install what the test needs, mark it for a later tier, or allow the skip in tests/tiers.py."
        )


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_unexpected_skip(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_unexpected_skip(report)
    return report
