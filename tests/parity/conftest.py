"""The fixtures that all parity tests share. README.md describes the tests."""

import os
from pathlib import Path

import pytest

from tests.parity import implementations, peer_coverage

_COVERAGE_DIRECTORY = pytest.StashKey[Path]()


@pytest.fixture(scope="session")
def ours() -> implementations.Implementation:
    return implementations.our_implementation()


@pytest.fixture(scope="session")
def upstream(request, tmp_path_factory) -> implementations.Implementation:
    """Upstream's binaries. A test that uses this fixture is in tier 3."""
    directory = os.environ.setdefault("GOCOVERDIR", str(tmp_path_factory.mktemp("coverage")))
    request.config.stash[_COVERAGE_DIRECTORY] = Path(directory)
    return implementations.upstream_implementation()


def pytest_terminal_summary(terminalreporter, config) -> None:
    directory = config.stash.get(_COVERAGE_DIRECTORY, None)
    if directory is not None and peer_coverage.has_counters(directory):
        terminalreporter.section(f"coverage of upstream's code, from {directory}")
        terminalreporter.write_line("\n".join(peer_coverage.report([directory])))
