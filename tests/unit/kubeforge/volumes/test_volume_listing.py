"""What `kubeforge volumes list`, `status` and the dashboard say about each volume."""

from typing import Any

import msgspec
import pytest

from control_plane.lib.volume_copies import records
from kubeforge.config import backups, schema
from kubeforge.volumes import holdings, listing
from tests.support.volume_copies import NOW, copy, pv, pvc
from tests.unit.control_plane.scheduler import volume_objects

SETTINGS = schema.ClusterSettings(name="test", backup=backups.BackupSettings(schedule="6h", volumes=True))
OFF = schema.ClusterSettings(name="test")


def test_listing_names_the_node_and_directory_of_local_volumes_only() -> None:
    (volume,) = listing.describe(
        [volume_objects.volume("nfs", "1Gi"), pv()], [], OFF, NOW, holdings.Holdings()
    )
    assert (volume.pvc, volume.node, volume.size, volume.backup) == ("shop/data", "w1", "1Gi", "off")
    assert volume.directory == f"/var/lib/kubeforge/volumes/{pvc()['spec']['volumeName']}"


def holding(*copies: records.Copy, **fields: Any) -> holdings.Holdings:
    return holdings.Holdings(newest={each.volume: each for each in copies}, **fields)


def test_target_decides_which_volumes_lack_their_copy_unless_the_pvc_has_opted_out() -> None:
    opted_out, new = pvc("off"), pv("new")
    opted_out["metadata"]["annotations"][records.MODE] = "off"
    new["metadata"]["creationTimestamp"] = "2026-12-19T23:00:00Z"
    pvs = [new, pv("off"), pv("good"), pv("late"), pv("never"), pv("failed", failure="the disk is full")]
    pvs += (pv(name, last_copy=copy(name, hours=1)) for name in ("lost", "newest-lost", "locked"))
    held = holding(
        *(copy(name, hours=4) for name in ("good", "failed", "newest-lost")),
        copy("late", hours=16),
        unusable={copy("locked").volume: "cannot be decrypted"},
    )
    volumes = listing.describe(pvs, [opted_out], SETTINGS, NOW, held)
    missing = "is missing: the target does not have the copy of 2026-12-20 03:00:00 UTC"
    assert [f"{volume.pvc} {volume.problem}" for volume in volumes if volume.problem] == [
        "shop/failed failed at 2026-12-20 04:00:00 UTC: the disk is full",
        "shop/late is overdue: its last copy is 16 h old",
        "shop/locked cannot be decrypted",
        f"shop/lost {missing}",
        "shop/never is overdue: it has no copy",
        f"shop/newest-lost {missing}",
    ]
    lines = list(listing.last_copy_lines(volumes, SETTINGS.backup))
    assert lines[:2] == ["No copy yet: PVC shop/new", "No copy, and opted out: PVC shop/off"]
    assert len(lines) == 6 and not [line for line in lines if "03:00:00" in line]


def test_unreadable_target_is_a_problem_whatever_the_annotation_says() -> None:
    (volume,) = listing.describe([pv(last_copy=copy())], [], SETTINGS, NOW, holding(is_unknown=True))
    assert volume.last_copy is None and volume.problem.startswith("cannot be checked")


def test_volumes_are_named_in_one_line_while_backups_are_off() -> None:
    volumes = listing.describe([pv(f"data-{number:02}") for number in range(12)], [], OFF, NOW, holding())
    (line,) = listing.last_copy_lines(volumes, OFF.backup)
    assert "backup.volumes is off: PVC shop/data-00, " in line and "data-09 and 2 more" in line
    assert not any(volume.problem for volume in volumes)


@pytest.mark.parametrize("key", [records.LAST_COPY, records.FAILURE])
@pytest.mark.parametrize(
    "text",
    [
        pytest.param('{"time": 5}', id="wrong-type"),
        pytest.param('{"x":' + "[" * 250_000, id="nested"),
        pytest.param('{"time": "0001-01-01T00:00:00+23:00", "reason": ""}', id="ancient"),
        pytest.param(
            msgspec.json.encode(copy()).decode().replace("2026-12-20", "9999-12-31"), id="far-future"
        ),
        pytest.param('{"reason": "\ud800"}', id="surrogate"),
    ],
)
def test_workers_malformed_annotation_counts_as_none(key: str, text: str) -> None:
    garbled = pv()
    garbled["metadata"]["annotations"][key] = text
    assert listing.describe([garbled], [], SETTINGS, NOW, holding(copy()))[0].problem == ""
