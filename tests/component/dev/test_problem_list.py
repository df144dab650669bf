"""`status` and the dashboard find the same problems of workloads, with real controllers."""

import asyncio
import datetime
import json

from control_plane.api import resources
from control_plane.client import config, rest
from kubeforge.dashboard import cluster
from kubeforge.dev import launch
from kubeforge.status import cluster_objects, diagnosis, pending_pods

_SPEC = {"containers": [{"name": "main", "image": "web"}]}
_EXPECTED = (
    "Deployment web in the namespace strict has 0 of 3 pods, because the API server rejects them: ",
    "Pod crashing in the namespace default keeps crashing: its container main ended with exit code 3.",
    'Pod elsewhere in the namespace default waits for the scheduler "other", which has not tried it.',
    'Pod gated in the namespace default waits for its scheduling gates: "example.com/quota".',
)


async def create_workloads(api: rest.Client) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    await api.create(resources.NAMESPACES, {"metadata": {"name": "strict", "labels": labels}})
    template = {"metadata": {"labels": {"a": "b"}}, "spec": _SPEC}
    spec = {"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": template}
    await api.create(resources.DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec}, "strict")
    for name, behaviour, fields in (
        ("crashing", "run=1s,exit=3", {}),
        ("leaving", "stop=25s", {}),
        ("healthy", "ready=0s", {}),
        ("elsewhere", "ready=0s", {"schedulerName": "other"}),
        ("gated", "ready=0s", {"schedulingGates": [{"name": "example.com/quota"}]}),
    ):
        metadata = {"name": name, "annotations": {"simulation.kubeforge.io/behaviour": behaviour}}
        await api.create(resources.PODS, {"metadata": metadata, "spec": _SPEC | fields}, "default")


async def test_status_and_the_dashboard_name_the_same_causes(monkeypatch) -> None:
    monkeypatch.setattr(pending_pods, "GRACE_PERIOD", datetime.timedelta())
    monkeypatch.setattr(cluster_objects, "_PAGE_SIZE", 2)
    monkeypatch.setattr(cluster, "SAMPLE_SECONDS", 1.0)
    monkeypatch.setattr(cluster, "HEALTH_POLL_SECONDS", 1.0)
    with await asyncio.to_thread(launch.start, launch.Options(nodes=1)) as running:
        view = cluster.Cluster(kubeconfig=running.kubeconfig)
        client = rest.Client(config.load_kubeconfig(str(running.kubeconfig)))

        async def shown() -> dict:
            while True:
                data = json.loads(view.snapshot_json())
                texts = [item["cause"] for item in data["problems"]]
                is_complete = len(texts) == len(_EXPECTED) and len(data["reasons"]["everywhere"]) == 2
                if is_complete and all(map(str.startswith, texts, _EXPECTED)):
                    return data
                await asyncio.sleep(0.1)

        async with client as api, cluster.run_updates(view), asyncio.timeout(120):
            await create_workloads(api)
            await shown()
            await api.delete(resources.PODS, "leaving", "default")
            objects = await cluster_objects.read(api, (await api.list(resources.NODES)).items)
            data = await shown()
    found = diagnosis.find_problems(objects, datetime.datetime.now(datetime.UTC))
    assert [problem.cause for problem in found] == [item["cause"] for item in data["problems"]]
    assert "violates PodSecurity" in found[0].cause and diagnosis.is_healthy(found)
    assert "healthy" not in [pod["metadata"]["name"] for pod in objects.pods]
    assert not data["reasons"]["nodes"], "no node is said to fit a pod that the scheduler does not try"
