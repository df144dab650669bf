"""ResourceQuota usage and admission. Our API server counts the usage, so each side uses its own server."""

from control_plane.api.resources import GroupVersionResource
from tests.parity.controller_cases.case import owner_reference
from tests.parity.controller_cases.suite import Suite

SUITE = Suite(
    "",
    upstream_flags={"controllers": "resourcequota,garbagecollector"},
    upstream_server_flags={},
)
_COMPUTE = ("pods", "count/pods", "cpu", "requests.memory", "limits.memory", "requests.ephemeral-storage")
_GPU = "requests.example.com/gpu"


async def _create_quota(case, names, limit="1Ti", **spec):
    await case.create("ResourceQuota", "quota", spec={"hard": dict.fromkeys(names, limit), **spec})
    await case.wait_for("ResourceQuota", "quota", "status.hard")
    await case.settle()  # Upstream's admission reads quotas from a cache.


async def _note_usage(case, name="used"):
    """The release of a marker's usage shows that the namespace has been recounted."""
    if not await case.get("ResourceQuota", "recount"):
        await case.create("ResourceQuota", "recount", spec={"hard": {"count/podtemplates": "1"}})
        await case.wait_for("ResourceQuota", "recount", "status.used")
    await case.settle()
    await case.create("PodTemplate", "marker", template={"spec": {"containers": [_container()]}})
    await case.delete("PodTemplate", "marker")
    await case.wait_for("ResourceQuota", "recount", "status.used", {"count/podtemplates": "0"})
    await case.settle()
    case.note(name, await case.get("ResourceQuota", "quota", "status.used"))


def _container(name="main", size="1", **fields):
    amounts = {"cpu": size, "memory": f"{size}Gi"}
    return {"name": name, "image": "v1", "resources": {"requests": amounts, "limits": amounts}, **fields}


def _container_status(size):
    resources = _container(size=size)["resources"]
    fields = {"name": "main", "image": "v1", "imageID": "", "ready": True, "restartCount": 0}
    return [{**fields, "resources": resources, "allocatedResources": resources["requests"]}]


_OTHERS = {"hugepages-2Mi": "4Mi", "example.com/gpu": "2", "ephemeral-storage": "1G"}
_SIDECAR = _container("sidecar", "2", restartPolicy="Always")


@SUITE.table(
    {
        "fractions": {"containers": [_container(size="0.5"), _container("second", "1.25")]},
        "init-after-sidecar": {"initContainers": [_SIDECAR, _container("init", "4")]},
        "init-before-sidecar": {"initContainers": [_container("init", "4"), _SIDECAR]},
        "pod-level": {"resources": {"limits": {"memory": "8Gi"}, "requests": {"cpu": "3"}}},
        "others": {"containers": [_container(resources={"limits": {"cpu": "1", "memory": "1M", **_OTHERS}})]},
    }
)
async def pod_usage(case, spec):
    await _create_quota(case, (*_COMPUTE, "hugepages-2Mi", "requests.hugepages-2Mi", _GPU))
    await case.create_pod("pod", **{"containers": [_container()], **spec})
    await _note_usage(case)


_INFEASIBLE = [{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]


@SUITE.table(
    {
        "finished": ("2", {"phase": "Succeeded"}),
        "shrinking": ("1", {}),
        "shrunk": ("1", {"containerStatuses": _container_status("1")}),
        "growing": ("3", {}),
        "infeasible": ("3", {"conditions": _INFEASIBLE}),
    }
)
async def pod_usage_follows_resize_and_status(case, row):
    size, status = row
    await _create_quota(case, _COMPUTE)
    running = {"phase": "Running", "containerStatuses": _container_status("2")}
    await case.create_pod("pod", None, running, containers=[_container(size="2")])
    await case.patch("Pod", "pod", "resize", spec={"containers": [_container(size=size)]})
    await case.set_status("Pod", "pod", **status)
    await case.patch("ResourceQuota", "quota", spec={"hard": {"pods": "9"}})  # Upstream then recounts.
    await _note_usage(case)


def _selector(scope, operator, *values):
    expression = {"scopeName": scope, "operator": operator, "values": values}
    return {"scopeSelector": {"matchExpressions": [expression]}}


_CRITICAL = "system-node-critical"
_SCOPES = ("Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "CrossNamespacePodAffinity")


@SUITE.table(
    {
        **{scope: {"scopes": [scope]} for scope in (*_SCOPES, "PriorityClass")},
        **{operator: _selector("PriorityClass", operator, _CRITICAL) for operator in ("In", "NotIn")},
        "DoesNotExist": _selector("PriorityClass", "DoesNotExist"),
    }
)
async def scope_selects_pods(case, spec):
    await _create_quota(case, ["pods"], "0", **spec)
    term = {"topologyKey": "zone", "namespaceSelector": {}}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]}
    for name, pod in {
        "plain": {},
        "deadline": {"activeDeadlineSeconds": 100},
        "sized": {"containers": [_container()]},
        "critical": {"priorityClassName": _CRITICAL},
        "affinity": {"affinity": {"podAntiAffinity": preferred}},
    }.items():
        case.note(name, await case.error_of(case.create_pod(name, **pod)))
    if await case.get("Pod", "plain"):
        patch = case.patch("Pod", "plain", spec={"activeDeadlineSeconds": 5})
        case.note("new deadline", await case.error_of(patch))


@SUITE.case
async def pod_without_limited_resources_is_rejected(case):
    await _create_quota(case, ("cpu", "limits.memory"), "2")
    init = [{"name": "init", "image": "v1"}]
    case.note("missing", await case.error_of(case.create_pod("pod", initContainers=init)))
    case.note("exceeded", await case.error_of(case.create_pod("pod", containers=[_container(size="2.5")])))


@SUITE.case
async def service_usage_follows_its_type(case):
    await _create_quota(case, ("services", "services.nodeports", "services.loadbalancers"), "2")
    ports = [{"name": f"p{number}", "port": number} for number in (1, 2, 3)]
    await case.create("Service", "ports", spec={"type": "NodePort", "ports": ports[:2]})
    balancer = {"type": "LoadBalancer", "ports": ports}
    case.note("exceeded", await case.error_of(case.create("Service", "balancer", spec=balancer)))
    await case.create("Service", "balancer", spec={**balancer, "allocateLoadBalancerNodePorts": False})
    await case.patch("Service", "ports", spec={"type": "ClusterIP", "ports": ports})
    await _note_usage(case)


@SUITE.table({"all": {}, "attributes-class": _selector("VolumeAttributesClass", "In", "fast")})
async def pvc_usage(case, scope):
    by_class = [] if scope else ["gold.storageclass.storage.k8s.io/requests.storage"]
    await _create_quota(case, ["persistentvolumeclaims", "requests.storage", *by_class], **scope)
    for name, size, spec, status in (
        ("fraction", "1500m", {"volumeAttributesClassName": "fast"}, {}),
        ("allocated", "1Ki", {"storageClassName": "gold"}, {"allocatedResources": {"storage": "4Ki"}}),
        ("modified", "1k", {}, {"currentVolumeAttributesClassName": "fast"}),
    ):
        spec |= {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
        await case.create("PersistentVolumeClaim", name, spec=spec, status=status)
    await _note_usage(case)


@SUITE.table(
    {
        "events": ["count/events", "count/events.events.k8s.io"],
        "cluster-scoped": ["count/nodes", "count/storageclasses.storage.k8s.io"],
        "unknown": ["count/things.example.com", "count/nothing", "example.com/gpu", "limits.example.com/gpu"],
    }
)
async def uncountable_name_has_no_usage_and_no_effect(case, names):
    await _create_quota(case, [*names, "secrets"], "0")
    subject = {"kind": "Pod", "name": "pod", "namespace": case.namespace}
    case.note("event", await case.error_of(case.create("Event", "event", involvedObject=subject)))
    await _note_usage(case)


@SUITE.case
async def existing_objects_are_counted_and_removed_limits_dropped(case):
    await case.create("ConfigMap", "map")
    await case.create("Secret", "secret")
    await _create_quota(case, ("configmaps", "count/secrets", "resourcequotas", "count/jobs.batch"), "5")
    await case.patch("ResourceQuota", "quota", spec={"hard": {"count/jobs.batch": None, "secrets": "0"}})
    await _note_usage(case)
    case.note("exceeded", await case.error_of(case.create("Secret", "second")))


@SUITE.case(slow=True)
async def custom_resource_is_counted_once_it_is_served(case):
    group = f"{case.namespace}.example.com"
    name = f"count/widgets.{group}"
    await _create_quota(case, [name], "1")
    schema = {"openAPIV3Schema": {"type": "object"}}
    spec = {"group": group, "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}}
    spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    await case.create("CustomResourceDefinition", f"widgets.{group}", spec=spec)
    await case.wait_for("CustomResourceDefinition", f"widgets.{group}", "status.acceptedNames.kind")
    await case.patch("ResourceQuota", "quota", metadata={"labels": {"a": "b"}})

    async def is_counted():
        # Upstream otherwise waits for its resync, which takes five minutes.
        if case.is_upstream:
            hard = await case.get("ResourceQuota", "quota", "spec.hard")
            await case.patch(
                "ResourceQuota", "quota", spec={"hard": {"pods": None if "pods" in hard else "1"}}
            )
        return name in (await case.get("ResourceQuota", "quota", "status.used") or {})

    await case.wait_until(is_counted, "the usage")
    await case.settle()
    widgets = GroupVersionResource(group, "v1", "widgets", "Widget")
    await case.create(widgets, "first")
    case.note("second", await case.error_of(case.create(widgets, "second")))


@SUITE.table({"plain": None, "extended": "true", "not-extended": "false"})
async def resource_claim_usage(case, annotation):
    device_class, resource = case.scoped("class"), f"example.com/{case.namespace}"
    await case.create("DeviceClass", device_class, spec={"extendedResourceName": resource})
    limits = {"limits": {resource: "2"}}
    pod = await case.create_pod("pod", containers=[_container(resources=limits)])
    await case.settle()
    await _create_quota(case, (f"{device_class}.deviceclass.resource.k8s.io/devices", f"requests.{resource}"))
    alternatives = [
        {"name": "all", "deviceClassName": device_class, "allocationMode": "All"},
        {"name": "one", "deviceClassName": device_class},
    ]
    requests = [
        {"name": "exact", "exactly": {"deviceClassName": device_class, "count": 3}},
        {"name": "any", "firstAvailable": alternatives},
    ]
    metadata = {"ownerReferences": [owner_reference(pod)]}
    if annotation:
        metadata["annotations"] = {"resource.kubernetes.io/extended-resource-claim": annotation}
    await case.create("ResourceClaim", "claim", metadata, spec={"devices": {"requests": requests}})
    await _note_usage(case)


@SUITE.case
async def recreated_quota_counts_what_was_created_without_it(case):
    await _create_quota(case, ["secrets"], "0")
    await case.delete("ResourceQuota", "quota")
    await case.settle()
    await case.create("Secret", "secret")
    await _create_quota(case, ["secrets"], "0")
    await _note_usage(case)


@SUITE.case(slow=True)
async def usage_is_released_while_an_aggregated_api_is_unavailable(case):
    """Upstream repeats its discovery every 30 seconds."""
    group = f"{case.namespace}.example.com"
    spec = {"group": group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1}
    spec["service"] = {"namespace": case.namespace, "name": "absent"}
    await case.create("APIService", f"v1.{group}", spec=spec)
    await _create_quota(case, ["secrets"], "1")
    await case.create("Secret", "secret")
    await case.settle(40)
    await case.delete("Secret", "secret")
    await _note_usage(case)
