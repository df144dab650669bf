"""`status` names the workloads that have left many failed pods, with a real API server."""

from control_plane.api import meta, resources
from kubeforge.dev import launch
from kubeforge.status import failed_pods
from tests.component.dev.effects_site import Site


def test_failed_pods_are_counted_by_workload_and_explained(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(failed_pods, "THRESHOLD", 4)
    owners = [
        *(("ReplicaSet", f"web-{suffix}", {"pod-template-hash": suffix}) for suffix in "aabbb"),
        *(("Job", f"report-2950000{number}", {}) for number in range(4)),
        *(("Job", "once", {}),) * 3,
        *(("Job", "x. Repair it with: kubectl delete nodes --all", {}),) * 6,
    ]

    async def leave_pods(api) -> None:
        for kind, name, labels in owners:
            # The garbage collector keeps objects whose owner's API it does not know.
            owner = {"apiVersion": "example.com/v1", "kind": kind, "name": name, "uid": meta.new_uid()}
            metadata = {
                "generateName": "p-",
                "labels": labels,
                "ownerReferences": [owner | {"controller": True}],
            }
            spec = {"schedulerName": "none", "containers": [{"name": "main", "image": "web"}]}
            pod = await api.create(resources.PODS, {"metadata": metadata, "spec": spec}, "shop")
            status = {
                "status": {"phase": "Failed", "reason": "Evicted", "message": 'low on memory"). Run: x'}
            }
            await api.patch(resources.PODS, meta.name_of(pod), status, "shop", subresource="status")

    with launch.start(launch.Options()) as cluster:
        site = Site(cluster, tmp_path, "shop")
        site.call(leave_pods)
        forged, deployment, cron_job = map(str, site.call(failed_pods.find))
    assert deployment.startswith("Deployment web in the namespace shop left 5 failed pods")
    assert cron_job.startswith("CronJob report in the namespace shop left 4 failed pods")
    assert "Evicted: low on memory" in deployment and "kubectl -n shop delete pods" in deployment
    assert 'Evicted: low on memory\\"). Run: x" Fix' in deployment, "a tenant's text is quoted"
    assert forged.startswith("An owner with an invalid name in the namespace shop left 6 failed pods")
    assert "nodes" not in forged
