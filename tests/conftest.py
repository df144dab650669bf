"""Which tests may run in parallel processes (see the Makefile), and the Hypothesis settings."""

import contextlib
import fcntl
import gc
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from kubeforge import vault_values
from tests.support import forked_programs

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


@contextlib.contextmanager
def _one_process_at_a_time(path: Path | str) -> Iterator[None]:
    with open(path) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Iterator[None]:
    """In a clean checkout, one worker compiles a file and its imports, and the others find the bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with _one_process_at_a_time(collector.path):
        return (yield)


def pytest_collection_finish() -> None:
    """The collected tests and their imports live until exit, so the garbage collector can skip them."""
    gc.freeze()


_FORK_SERVERS = pytest.StashKey[forked_programs.ForkServers]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Forks the servers of component tests, including those that fixtures of any scope start."""
    is_component_test = item.nodeid.startswith(("tests/component/", "tests/integration/"))
    if not is_component_test or item.get_closest_marker("real_start") or sys.platform != "linux":
        return (yield)
    stash = item.config.stash
    if _FORK_SERVERS not in stash:
        stash[_FORK_SERVERS] = forked_programs.ForkServers()
        item.config.add_cleanup(stash[_FORK_SERVERS].close)
    with stash[_FORK_SERVERS].enabled():
        return (yield)


@pytest.fixture(autouse=True)
def _forget_vault_values() -> None:
    """The values of one test's vault would be hidden in the output of all later tests."""
    vault_values.forget()


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Omits the test's name, as a socket path has at most 107 characters for any temporary directory."""
    return tmp_path_factory.mktemp("t")


#: Directories whose tests share a machine, a renderer or slow imports. Otherwise, each file is a group.
_TOGETHER = ("tests/component/kubelet", "tests/unit/roles", "tests/unit/kubeforge/pulumi")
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
    with _one_process_at_a_time(__file__):  # Hypothesis parses our source for constants, and caches them.
        yield
    if config.getoption("loadgroup", False):
        ranks = {f"tests/component/{name}": rank for rank, name in enumerate(SLOW_GROUPS)}
        sizes = Counter(groups[item] for item in items)
        items.sort(key=lambda item: (ranks.get(groups[item], len(ranks)), -sizes[groups[item]]))
