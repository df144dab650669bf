"""The lifecycle of a ResourceClaim created from a template, with the controller's permissions."""

from control_plane.api.meta import Object
from control_plane.api.resource_claims import FINALIZER, consumer_reference
from control_plane.api.resources import DEVICE_CLASSES, PODS, RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from tests.component.controller_manager.manager import Cluster


async def test_resource_claim_from_template_lives_as_long_as_its_pod(cluster: Cluster) -> None:
    client = cluster.client
    await client.create(DEVICE_CLASSES, {"metadata": {"name": "gpu"}, "spec": {}})
    request = {"name": "r", "exactly": {"deviceClassName": "gpu"}}
    template: Object = {
        "metadata": {"name": "one-gpu"},
        "spec": {"spec": {"devices": {"requests": [request]}}},
    }
    await client.create(RESOURCE_CLAIM_TEMPLATES, template, "default")
    spec = {
        "containers": [{"name": "c", "image": "x"}],
        "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "one-gpu"}],
    }
    await client.create(PODS, {"metadata": {"name": "p"}, "spec": spec}, "default")
    pod = await cluster.wait_for_object(PODS, "p", lambda obj: obj["status"].get("resourceClaimStatuses"))
    name = pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"]

    # As the scheduler does it.
    finalizer_patch = {"metadata": {"finalizers": [FINALIZER]}}
    await client.patch(RESOURCE_CLAIMS, name, finalizer_patch, "default")
    result = {"request": "r", "driver": "d.io", "pool": "p", "device": "x"}
    status = {"allocation": {"devices": {"results": [result]}}, "reservedFor": [consumer_reference(pod)]}
    await client.patch(RESOURCE_CLAIMS, name, {"status": status}, "default", subresource="status")

    await client.patch(PODS, "p", {"status": {"phase": "Succeeded"}}, "default", subresource="status")
    await cluster.wait_until_deleted(RESOURCE_CLAIMS, name)
    assert await cluster.find(PODS, "p")
