"""Compares the committed protobuf field numbers with those in the released kubectl."""

import gzip
import json
from pathlib import Path

import pytest

from control_plane.api import generate_protobuf

KUBECTL = Path(__file__).parents[2] / ".cache" / "bin" / "kubectl-1.37"


def test_protobuf_field_numbers_match_released_kubectl() -> None:
    if not KUBECTL.exists():
        pytest.skip("kubectl-1.37 is not there: scripts/fetch_clients.py")
    released = json.loads(json.dumps(generate_protobuf.extract_field_numbers(KUBECTL)))
    assert json.loads(gzip.decompress(generate_protobuf.DATA.read_bytes())) == released
