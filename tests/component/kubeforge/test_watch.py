"""The process that scales node pools, with a real API server, a scheduler and simulated nodes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from control_plane.api.resources import CONFIG_MAPS, EVENTS, PODS
from control_plane.client import config, rest
from control_plane.services.cluster_autoscaler import messages
from kubeforge import errors
from kubeforge.dev import launch
from kubeforge.watch.autoscaler_client import Autoscaler
from tests.support.waiting import eventually

POOL = messages.Pool(
    name="burst",
    min=0,
    max=1,
    nodes=(),
    coming=(messages.Machine(name="burst-1"),),
    allocatable={"cpu": "64"},
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(arguments=("--node-capacity=cpu=1,memory=4Gi",))) as running:
        yield running


def call_api[Answer](
    cluster: launch.RunningCluster, request: Callable[[rest.Client], Awaitable[Answer]]
) -> Answer:
    async def with_api() -> Answer:
        async with rest.Client(config.load_kubeconfig(str(cluster.kubeconfig)), user_agent="test") as api:
            return await request(api)

    return asyncio.run(with_api())


def test_unschedulable_pod_triggers_scale_up_and_event(cluster: launch.RunningCluster) -> None:
    resources = {"requests": {"cpu": "32"}}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "big"},
        "spec": {"containers": [{"name": "main", "image": "x", "resources": resources}]},
    }
    call_api(cluster, lambda api: api.create(PODS, pod, "default"))
    with Autoscaler(cluster.kubeconfig) as autoscaler:
        decision = eventually(
            lambda: (
                reply
                if (reply := autoscaler.request_decision(messages.Request(pools=(POOL,)))).increase
                else None
            )
        )
        assert (decision.increase, decision.problem) == ({"burst": 1}, "")
        assert decision.why == {"burst": "0 -> 1 machines, for default/big"}
        status = call_api(
            cluster, lambda api: api.get(CONFIG_MAPS, "cluster-autoscaler-status", "kube-system")
        )
        assert "cloudProviderTarget: 0" in status["data"]["status"]

        def reasons() -> set[str]:
            return {
                event["reason"] for event in call_api(cluster, lambda api: api.list(EVENTS, "default")).items
            }

        eventually(lambda: "TriggeredScaleUp" in reasons())


def test_autoscaler_process_failure_reports_cause(tmp_path: Path) -> None:
    (tmp_path / "broken.conf").write_text("nothing")
    with (
        Autoscaler(tmp_path / "broken.conf") as autoscaler,
        pytest.raises(errors.VerifyError, match=r"does not respond: .*broken\.conf"),
    ):
        autoscaler.request_decision(messages.Request(pools=()))
