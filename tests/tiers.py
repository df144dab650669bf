"""A pytest plugin that puts every test into one tier, gives it a timeout, and fails unexpected skips in CI.

| marker | runs in | may need |
| --- | --- | --- |
| ``tier1`` | ``make test`` | Python, kubectl and helm; for the single-node cluster, root |
| ``tier2`` | ``.ci/run`` | root and Debian's packages |
| ``tier3`` | ``make test-all`` | Go, qemu, a lot of time |

A test's own marker decides. Without one, its path does, and a test that needs etcd is at least in tier 2.
A parity test that uses the fixture ``upstream`` is in tier 3.
"""

import os
import platform
import re
from collections.abc import Generator

import pytest

MARKERS = ("tier1", "tier2", "tier3")
#: Seconds for a test and its fixtures, unless it has the marker ``timeout`` or pytest has ``--timeout``. They
#: only stop a test that hangs, so they are far more than the slowest one needs on a busy machine.
TIMEOUTS = {"tier1": 600, "tier2": 1800, "tier3": 4 * 3600}
#: Tests in these directories install a cluster, and get at least these seconds.
_CLUSTER_PATHS, _CLUSTER_TIMEOUT = ("tests/e2e/", "tests/convergence/"), 3600
#: The longest matching prefix counts. Everything else is in tier 3.
_PATHS = {
    "tests/unit/": 1,
    "tests/chaos/": 2,
    "tests/component/": 2,
    "tests/component/apiserver/": 1,
    "tests/component/client/": 1,
    "tests/component/controller_manager/": 1,
    "tests/component/dev/": 1,
    "tests/component/http11/": 1,
    "tests/component/kubeforge/cloud/": 3,
    "tests/component/rpc/": 1,
    "tests/component/scheduler/": 1,
    "tests/integration/": 2,
    "tests/integration/test_client_go.py": 3,
    "tests/parity/": 2,
}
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


def tier_of(path: str, *, needs_etcd: bool) -> int:
    prefix = max((prefix for prefix in _PATHS if path.startswith(prefix)), key=len, default=None)
    return max(_PATHS[prefix] if prefix else 3, 2 if needs_etcd else 1)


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
    markers = [marker for marker in MARKERS if item.get_closest_marker(marker)]
    if not markers and _needs_upstream(item):
        item.add_marker("tier3")
    elif not markers:
        item.add_marker(f"tier{tier_of(item.nodeid, needs_etcd=_needs_etcd(item))}")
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
            "Install what the test needs, move it to a later tier, or allow the skip in tests/tiers.py."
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
