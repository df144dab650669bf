"""Fixtures of the chaos tests."""

import gc
import warnings
from collections.abc import Iterator

import pytest


@pytest.fixture
def abandoned_connections() -> Iterator[None]:
    """httpx leaves its socket to the garbage collector when a request is cancelled during the handshake."""
    yield
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        gc.collect()
