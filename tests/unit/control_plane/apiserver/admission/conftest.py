"""The server for these tests, with all default admission plugins and two more."""

import pytest

from tests.unit.control_plane.apiserver.admission.chain_server import Server


@pytest.fixture
def server() -> Server:
    return Server("NodeRestriction", "AlwaysPullImages")
