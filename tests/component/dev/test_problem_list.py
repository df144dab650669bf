"""`status` and the dashboard find the same problems of workloads, with real controllers."""

import asyncio
import datetime
import json

from control_plane.api import resources
from control_plane.client import config, rest
from kubeforge import api_lists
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
    monkeypatch.setattr(api_lists, "PAGE_SIZE", 2)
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


async def test_rejected_jobs_and_replica_sets_and_failed_jobs_are_named() -> None:
    template = {"metadata": {"labels": {"a": "b"}}, "spec": _SPEC}
    job = {"template": {"spec": _SPEC | {"restartPolicy": "Never"}}}
    hard = {"count/jobs.batch": "0", "count/replicasets.apps": "0"}
    with await asyncio.to_thread(launch.start, launch.Options(nodes=1)) as running:
        client = rest.Client(config.load_kubeconfig(str(running.kubeconfig)))

        async def causes(count: int) -> list[str]:
            while True:
                objects = await cluster_objects.read(api, (await api.list(resources.NODES)).items)
                found = diagnosis.find_problems(objects, datetime.datetime.now(datetime.UTC))
                if len(found) == count:
                    return sorted(problem.cause for problem in found)
                await asyncio.sleep(0.2)

        async def create(resource: resources.GroupVersionResource, name: str, **fields: object) -> dict:
            return await api.create(resource, {"metadata": {"name": name}, **fields}, "default")

        async with client as api, asyncio.timeout(60):
            await create(resources.RESOURCE_QUOTAS, "none", spec={"hard": hard})
            for _ in range(300):
                if (await api.get(resources.RESOURCE_QUOTAS, "none", "default"))["status"].get("used"):
                    break
                await asyncio.sleep(0.1)
            selector = {"matchLabels": {"a": "b"}}
            await create(resources.DEPLOYMENTS, "web", spec={"selector": selector, "template": template})
            spec = {"schedule": "0 0 1 1 *", "jobTemplate": {"spec": job}}
            cron_job = await create(resources.CRON_JOBS, "report", spec=spec)
            missed = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=400)
            cron_job["status"] = {"lastScheduleTime": f"{missed:%Y-%m-%dT%H:%M:%SZ}"}
            await api.update_status(resources.CRON_JOBS, cron_job)
            first, second = await causes(2)
            assert first.startswith("CronJob report in the namespace default cannot create its Job")
            assert second.startswith("Deployment web in the namespace default cannot create its ReplicaSet")
            assert "exceeded quota" in first and "exceeded quota" in second
            await api.delete(resources.RESOURCE_QUOTAS, "none", "default")
            await causes(0)
            behaviour = {"annotations": {"simulation.kubeforge.io/behaviour": "run=0s,exit=3"}}
            spec = {"backoffLimit": 0, "template": job["template"] | {"metadata": behaviour}}
            await create(resources.JOBS, "migrate", spec=spec)
            (failure,) = await causes(1)
            assert failure.startswith('Job migrate in the namespace default has failed: "Job has reached')
