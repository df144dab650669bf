"""Every pack is read within the period, also if nights are missed."""

import datetime
import hashlib

import pytest

from control_plane.lib.volume_copies import records
from control_plane.services.volume_store import proof

PACKS = [f"data/00/{hashlib.sha256(bytes([number])).hexdigest()}" for number in range(200)]


@pytest.mark.parametrize("nights", [range(7), (0, 1, 5, 6)])
def test_each_pack_is_read_once_in_a_period(nights):
    last, read = None, []
    for night in nights:
        now = datetime.datetime(2027, 1, 1 + night, 5, 59 * (night % 2), tzinfo=datetime.UTC)
        due, next_share = proof.select_packs(PACKS, last, 7, now)
        last = records.Proof(time=now, next_share=next_share)
        read += due
    assert sorted(read) == sorted(PACKS)
