"""What `status` reports about etcd."""

import pytest

from kubeforge import errors
from kubeforge.backups import etcd_health

HEALTHY = etcd_health.parse(["active", "etcd-data=yes", "etcd-index=70", "etcd-quorum=yes", "etcd-members=3"])
ALONE = etcd_health.parse(["etcd-data=yes", "etcd-index=70"])
BLANK = etcd_health.parse([])


def test_etcd_status_has_no_problems_with_one_unreachable_machine() -> None:
    assert not list(etcd_health.etcd_health_problems({"cp1": HEALTHY, "cp2": HEALTHY, "cp3": None}))


def test_lost_etcd_quorum_is_reported_with_recover_etcd_hint() -> None:
    [line] = etcd_health.etcd_health_problems({"cp1": ALONE, "cp2": None, "cp3": BLANK})
    assert "lost quorum: 1 of 3" in line and "kubeforge recover-etcd" in line


def test_etcd_without_any_data_suggests_restoring_backup() -> None:
    [line] = etcd_health.etcd_health_problems({"cp1": BLANK})
    assert "restore a backup" in line


def test_etcd_status_reports_no_problems_when_no_machine_is_reachable() -> None:
    assert not list(etcd_health.etcd_health_problems({"cp1": None}))


def test_partitioned_etcd_member_is_named() -> None:
    [line] = etcd_health.etcd_health_problems({"cp1": HEALTHY, "cp2": HEALTHY, "cp3": ALONE})
    assert "without cp3" in line


def test_exceeded_etcd_quota_is_reported_once() -> None:
    full = etcd_health.parse(["etcd-quorum=yes", "etcd-alarm=NOSPACE ", "etcd-alarm=NOSPACE"])
    [line] = etcd_health.etcd_health_problems({"cp1": full, "cp2": full})
    assert "over its quota" in line


SILENT = etcd_health.parse(["etcd-data=yes"])
AHEAD = etcd_health.parse(["etcd-data=yes", "etcd-index=99"])
RECOVERED = etcd_health.parse(["etcd-data=yes", "etcd-quorum=yes", "etcd-members=1"])


@pytest.mark.parametrize(
    ("reports", "chosen"),
    [
        pytest.param({"cp1": ALONE, "cp2": AHEAD, "cp3": None}, "", id="newest-data"),
        pytest.param({"cp1": BLANK, "cp2": SILENT, "cp3": None}, "", id="only-data"),
        pytest.param({"cp1": AHEAD, "cp2": SILENT}, "cp2", id="chosen"),
        pytest.param({"cp1": SILENT, "cp2": RECOVERED}, "", id="interrupted"),
    ],
)
def test_etcd_recovery_selects_surviving_member(
    reports: dict[str, etcd_health.Report | None], chosen: str
) -> None:
    assert etcd_health.choose_survivor(reports, chosen) == "cp2"


@pytest.mark.parametrize(
    ("reports", "chosen", "message"),
    [
        ({"cp1": HEALTHY, "cp2": HEALTHY, "cp3": ALONE}, "cp3", "nothing to recover"),
        ({"cp1": SILENT, "cp2": RECOVERED}, "cp1", "nothing to recover"),
        ({"cp1": ALONE, "cp2": SILENT}, "", "not known which"),
        ({"cp1": ALONE, "cp2": BLANK}, "cp2", "has no etcd data"),
        ({"cp1": None, "cp2": BLANK}, "", "cp1: unreachable"),
        ({"cp1": ALONE}, "w1", "not an etcd member"),
    ],
)
def test_etcd_recovery_that_could_lose_data_is_refused(
    reports: dict[str, etcd_health.Report | None], chosen: str, message: str
) -> None:
    with pytest.raises(errors.KubeforgeError, match=message):
        etcd_health.choose_survivor(reports, chosen)
