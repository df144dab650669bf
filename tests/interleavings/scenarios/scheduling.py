"""Scenarios of the scheduler, and of the controllers for devices and PodGroups."""

from tests.interleavings.cluster import KUBELETS, SCHEDULER
from tests.interleavings.scenarios import manifests
from tests.interleavings.scenarios.manifests import claim_spec, manifest, mounts, node, volume
from tests.interleavings.scenarios.storage import BINDER, PROTECTION
from tests.interleavings.user import User, scenario

CLAIMS = "resourceclaim-controller"
POD_GROUPS = "podgroup-protection-controller"
_DRIVER = "gpu.example.test"
_REQUEST = {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu"}}]}}
_ONE_DEVICE = (
    manifest("DeviceClass", "gpu", spec={}),
    manifest(
        "ResourceSlice",
        "a",
        spec={
            "driver": _DRIVER,
            "nodeName": "a",
            "pool": {"name": "a", "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "gpu-0"}],
        },
    ),
    manifest("ResourceClaimTemplate", "gpu", spec={"spec": _REQUEST}),
)
_USES_DEVICE = {"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}]}


def pod(name: str, **settings) -> dict:
    return manifests.pod(name, nodeName=None, **settings)


@scenario(SCHEDULER, others=(KUBELETS,))
async def scheduler_waits_for_capacity(user: User):
    await user.create(node("a", cpu=1), pod("first", cpu=1), pod("second", cpu=1))
    await user.wait()
    await user.create(node("b", cpu=1))
    user.expect("Pod", "spec.nodeName", ["a", "b"])


@scenario(SCHEDULER, others=(KUBELETS,), irreplaceable="Namespace|low")
async def scheduler_preempts(user: User):
    await user.given(node("a", cpu=1), manifest("PriorityClass", "high", value=1000))
    await user.create(pod("low", cpu=1))
    await user.wait()
    await user.create(pod("high", cpu=1, priorityClassName="high"))
    user.expect("Pod/high", "spec.nodeName", "a")
    user.expect("Pod/low", "spec.nodeName", None)


@scenario(SCHEDULER, others=(KUBELETS, BINDER, *PROTECTION), irreplaceable="Namespace|Persistent")
async def scheduler_binds_volume(user: User):
    storage_class = manifest(
        "StorageClass",
        "local",
        provisioner="kubernetes.io/no-provisioner",
        volumeBindingMode="WaitForFirstConsumer",
    )
    await user.given(node("a"), storage_class)
    await user.create(
        volume("disk", storageClassName="local"),
        manifest("PersistentVolumeClaim", "data", spec=claim_spec(storageClassName="local")),
        pod("p", volumes=mounts("data")),
    )
    user.expect("Pod/p", "spec.nodeName", "a")
    user.expect("PersistentVolumeClaim/data", "status.phase", "Bound")


async def _share_one_device(user: User):
    await user.given(node("a"), *_ONE_DEVICE)
    for name in ("first", "second"):
        await user.create(pod(name, does="run=3s", restartPolicy="Never", **_USES_DEVICE))
    user.expect("Pod", "status.phase", ["Succeeded"] * 2)
    user.expect_count("ResourceClaim", 0)


@scenario(SCHEDULER, others=(KUBELETS, CLAIMS))
async def scheduler_allocates_device(user: User):
    await _share_one_device(user)


@scenario(CLAIMS, others=(KUBELETS, SCHEDULER))
async def resource_claims(user: User):
    await _share_one_device(user)


@scenario(
    "device-taint-eviction-controller",
    others=(KUBELETS, SCHEDULER, CLAIMS),
    irreplaceable=".",
    # As in upstream, the count of evicted pods in this condition starts anew with each process.
    periodic="changed DeviceTaintRule/broken: status.conditions.EvictionInProgress",
)
async def device_taint_eviction(user: User):
    await user.given(node("a"), *_ONE_DEVICE)
    await user.create(pod("p", **_USES_DEVICE))
    await user.wait()
    spec = {"deviceSelector": {"driver": _DRIVER}, "taint": {"key": "broken", "effect": "NoExecute"}}
    await user.create(manifest("DeviceTaintRule", "broken", spec=spec))
    user.expect_gone("Pod/p")


async def _create_gang(user: User):
    await user.given(node("a", cpu=1))
    policy = {"schedulingPolicy": {"gang": {"minCount": 2}}}
    await user.create(manifest("PodGroup", "gang", spec=policy, apiVersion="scheduling.k8s.io/v1beta1"))
    await user.create(
        *(pod(name, cpu=1, schedulingGroup={"podGroupName": "gang"}) for name in ("one", "two"))
    )
    await user.wait()
    await user.given(node("b", cpu=1))


@scenario(SCHEDULER, others=(KUBELETS, POD_GROUPS), irreplaceable="PodGroup")
async def scheduler_places_gang(user: User):
    await _create_gang(user)
    user.expect("Pod", "spec.nodeName", ["a", "b"])


@scenario(POD_GROUPS, others=(KUBELETS, SCHEDULER))
async def pod_group_protection(user: User):
    await _create_gang(user)
    for name in ("PodGroup/gang", "Pod/one", "Pod/two"):
        await user.wait()
        await user.delete(name)
    user.expect_gone("PodGroup/gang")
