"""Provides the harness."""

import os

import pytest


@pytest.fixture(scope="session")
def harness(tmp_path_factory):
    from tests.interruptions import cases  # It needs that path.

    if os.geteuid() != 0:
        pytest.skip("needs root for the machines' chroots")
    directory = tmp_path_factory.getbasetemp()
    return cases.Harness((directory.parent if "PYTEST_XDIST_WORKER" in os.environ else directory) / "harness")
