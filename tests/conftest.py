"""Which tests may run in parallel processes (see the Makefile), and the Hypothesis settings."""

from __future__ import annotations

import gc
import os
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

# The same examples in every run, however busy the machine is. FUZZ_EXAMPLES, for those who look for more,
# draws others each time.
settings.register_profile(
    "seeded",
    derandomize="FUZZ_EXAMPLES" not in os.environ,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("seeded")

# A shell that starts a command in the background has it ignore Ctrl-C, and all that it starts; tests send it.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# kubectl, helm and Pulumi's engine start thousands of times, and a quarter of a start would be collecting.
os.environ.setdefault("GOGC", "400")

# Collections are rare, as in the services.
gc.set_threshold(20_000, 20, 100)


def pytest_collection_finish() -> None:
    """The collected tests and their imports live until exit, so the garbage collector can skip them."""
    gc.freeze()


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Omits the test's name, as a socket path has at most 107 characters for any temporary directory."""
    return tmp_path_factory.mktemp("t")


#: Tests of one folder that share a machine; else a file shares its servers.
_TOGETHER = ("tests/component/kubelet",)
#: Groups below tests/component/ that take long for their number of tests. They start first, in this order.
SLOW_GROUPS = (
    "kubelet",
    "dev/test_service_migration.py",
    "kubeforge/test_pod_cidr_migration.py",
    "kubeforge/test_libvirt_provider.py",
    "kubeforge/test_edited_helm_records.py",
    "kubeforge/test_layouts.py",
    "kubeforge/test_cni_chart.py",
    "kubeforge/test_builtin_images.py",
    "kubeforge/test_lying_worker.py",
    "haproxy/test_unreachable_holder.py",
    "scheduler/test_memory_guard.py",
    "apiserver/guards/test_unread_responses.py",
)


def pytest_configure(config: pytest.Config) -> None:
    """xdist would start the groups with the most tests first, and leave a few slow tests for the end."""
    if config.getoption("dist", None) == "loadgroup":
        config.option.loadscopereorder = False


def _group_of(item: pytest.Item) -> str:
    file = item.path.relative_to(item.config.rootpath).as_posix()
    return next((directory for directory in _TOGETHER if file.startswith(f"{directory}/")), file)


@pytest.hookimpl(wrapper=True)  # to be first: xdist reads the groups at the same time
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Iterator[None]:
    groups = {item: _group_of(item) for item in items}
    for item, group in groups.items():
        item.add_marker(pytest.mark.xdist_group(group))
    yield
    if config.getoption("loadgroup", False):
        ranks = {f"tests/component/{name}": rank for rank, name in enumerate(SLOW_GROUPS)}
        sizes = Counter(groups[item] for item in items)
        items.sort(key=lambda item: (ranks.get(groups[item], len(ranks)), -sizes[groups[item]]))
