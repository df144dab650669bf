"""The verification's volume, on an API server without controllers. An installed cluster really mounts it."""

import asyncio
from typing import Any

import pytest

from control_plane.api import node_storage
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.health import local_volume, machine_paths
from tests.component.kubeforge.builtin_cluster import Cluster, create, pod_spec
from tests.component.kubeforge.builtin_cluster import cluster as cluster

_NAMESPACE = "/api/v1/namespaces/default"
_JOB = "/apis/batch/v1/namespaces/default/jobs/volume"


def check(cluster: Cluster, **settings: Any) -> machine_paths.Outcome:
    inventory, state = cluster.admin_host({"node_storage": {"enabled": True}, **settings})

    async def work(api: rest.Client) -> machine_paths.Outcome:
        finished = asyncio.create_task(asyncio.sleep(0))
        return await local_volume.check(api, inventory, "default", ["w1"], finished)

    return api_session.run(state, work)


def test_volume_that_does_not_mount_fails_and_one_without_a_node_only_warns(cluster, monkeypatch):
    for deadline in ("DEADLINE", "SCHEDULING_DEADLINE"):
        monkeypatch.setattr(local_volume, deadline, 0.1)
    drivers = [{"name": node_storage.DRIVER, "nodeID": "w1"}]
    create(cluster, "/apis/storage.k8s.io/v1/csinodes", "w1", spec={"drivers": drivers})
    assert check(cluster, upgrade={"skip_checks": ["local-volumes"]}) == machine_paths.Outcome(())
    assert "did not run" in check(cluster).warnings[0]
    assert cluster.admin.get(_JOB).status == 404

    create(cluster, f"{_NAMESPACE}/serviceaccounts", "default")
    create(cluster, f"{_NAMESPACE}/pods", "volume-a", spec=pod_spec(nodeName="w1"))
    pod = {"kind": "Pod", "name": "volume-a", "namespace": "default"}
    event = {"type": "Warning", "reason": "FailedMount", "message": "driver not found", "involvedObject": pod}
    create(cluster, f"{_NAMESPACE}/events", "mount", **event)
    with pytest.raises(errors.VerifyError, match=r"mounts a local volume.* failed: driver not found"):
        check(cluster)
    assert cluster.get(_JOB)["spec"]["ttlSecondsAfterFinished"], "also a killed run leaves no volume"
