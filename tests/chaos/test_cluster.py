"""The long chaos test: an HA cluster of local machines. ``CHAOS_INVENTORY`` selects one that already runs."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos import checks, machines, run
from tests.e2e.cluster import Cluster, eventually

pytestmark = [
    pytest.mark.tier3,
    pytest.mark.timeout(float(os.environ.get("CHAOS_SECONDS") or 0) + 4 * 3600),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
    pytest.mark.usefixtures("abandoned_connections"),
]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    if existing := os.environ.get("CHAOS_INVENTORY"):
        yield machines.ExistingCluster(Path(existing).resolve())
        return
    created = Cluster(tmp_path, "chaos", machines.inventory())
    try:
        created.up()
        yield created
    finally:
        created.down()


async def test_ha_cluster_keeps_invariants_and_api_availability_under_faults(
    cluster: Cluster, tmp_path: Path
) -> None:
    backend = machines.Machines(cluster, tmp_path)
    async with backend.with_separate_etcd_disk():
        history = await run.run(backend, tmp_path, default_seconds=run.NO_TIME_LIMIT)
        violations = [
            *checks.find_violations(history, tmp_path),
            *checks.check_availability(history, machines.OUTAGE),
        ]
        assert not violations, "\n".join(violations)
        assert checks.missing_coverage(history) == []
        await asyncio.to_thread(
            eventually,
            lambda: cluster.kubeforge("status", seconds=120, expect=None),
            lambda status: status.returncode == 0,
            seconds=180,
            what="a healthy status",
        )
