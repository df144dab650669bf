"""HorizontalPodAutoscalers. No controller creates pods, so each case scripts its pods and their metrics."""

from dataclasses import dataclass, field

from control_plane.api.meta import get_condition
from tests.parity.controller_cases.cases import _workloads as workloads
from tests.parity.controller_cases.cases._metrics_apis import MetricsApis
from tests.parity.controller_cases.cases._workloads import LABELS, LONG_AGO, ago, running
from tests.parity.controller_cases.suite import Suite

_HPA = "HorizontalPodAutoscaler"
_APIS = MetricsApis()
_DEPLOYMENT = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
_SERVICE = {"apiVersion": "v1", "kind": "Service", "name": "web"}
_QUEUE = {
    "matchLabels": {"queue": "a"},
    "matchExpressions": [{"key": "b", "operator": "In", "values": ["1", "2"]}],
}
_REQUESTS = {"requests": {"cpu": "100m", "memory": "100Mi"}}
_MAIN = {"name": "main", "image": "v1", "resources": _REQUESTS}
_BARE = {"name": "bare", "image": "v1"}
_SIDECAR = {**_MAIN, "name": "proxy", "restartPolicy": "Always"}


async def _setup(case):
    await _APIS.start(case)
    await workloads.create_scalable_crd(case)


SUITE = Suite(
    "horizontalpodautoscaling",
    flags={
        "horizontal-pod-autoscaler-sync-period": "2s",
        "horizontal-pod-autoscaler-downscale-stabilization": "0s",
    },
    setup=_setup,
)


def _utilization(percent: int) -> dict:
    return {"type": "Utilization", "averageUtilization": percent}


def _average(value: str) -> dict:
    return {"type": "AverageValue", "averageValue": value}


def _value(value: str) -> dict:
    return {"type": "Value", "value": value}


def _resource(target: dict, name: str = "cpu", container: str = "") -> dict:
    if container:
        source = {"name": name, "container": container, "target": target}
        return {"type": "ContainerResource", "containerResource": source}
    return {"type": "Resource", "resource": {"name": name, "target": target}}


def _custom(kind: str, target: dict, name: str = "load", selector: dict | None = None, **source) -> dict:
    return {
        "type": kind,
        kind.lower(): {"metric": {"name": name, "selector": selector}, "target": target, **source},
    }


def _object(target: dict, described: dict = _SERVICE, **options) -> dict:
    return _custom("Object", target, describedObject=described, **options)


def _rules(select: str = "Max", window: int = 0, **policies: int) -> dict:
    rules = [{"type": kind, "value": value, "periodSeconds": 1800} for kind, value in policies.items()]
    return {"selectPolicy": select, "stabilizationWindowSeconds": window, "policies": rules or None}


_CPU, _PODS = _resource(_utilization(50)), _custom("Pods", _average("50m"))
_TOTAL, _SHARED = _custom("External", _value("10")), _custom("External", _average("10"))


@dataclass
class Row:
    metrics: list[dict]
    #: For each pod, its usage or "-" for none, and optionally a colon and one of ``_pod_status``'s states.
    pods: str = "50m 50m"
    #: The values of the Object or External metric ``load``. None is a 404.
    values: tuple | None = ()
    replicas: int | None = None
    spec: dict = field(default_factory=dict)
    pod_spec: dict = field(default_factory=dict)
    #: Replaces fields of each item in the responses.
    item: dict = field(default_factory=dict)


def _pod_status(state: str) -> dict | None:
    return {
        "": running(),
        "pending": None,
        "failed": {"phase": "Failed"},
        "no-start-time": running(startTime=None),
        "never-ready": running(False),
        "unready-later": running(False, ago(3600)),
        "starting": running(False, ago(0), startTime=ago(0)),
        "just-ready": running(True, ago(0), startTime=ago(0)),
    }[state]


def _set_values(case, values, name: str = "load", **item) -> None:
    _APIS.items[case.namespace][name] = [{"timestamp": LONG_AGO, "value": value, **item} for value in values]


async def _prepare(case, row: Row) -> None:
    items, spec = _APIS.items[case.namespace], {"containers": [_MAIN], **row.pod_spec}
    items["pods"], pod_values = [], []
    for number, pod in enumerate(row.pods.split()):
        usage, _, state = pod.partition(":")
        name = f"web-{number}"
        await case.create_pod(name, {"labels": LABELS}, _pod_status(state), **spec)
        if usage != "-":
            names = [item["name"] for item in (*spec["containers"], *spec.get("initContainers", ()))]
            containers = [{"name": name, "usage": {"cpu": usage, "memory": usage}} for name in names]
            sample = {"timestamp": ago(0), "window": "1h", "containers": containers}
            items["pods"].append({"metadata": {"name": name}, **sample, **row.item})
            pod_values.append(
                {"describedObject": {"name": name}, "timestamp": LONG_AGO, "value": usage} | row.item
            )
    if any(metric["type"] == "Pods" for metric in row.metrics):
        items["load"] = pod_values
    elif row.values is not None:
        _set_values(case, row.values, **row.item)
    count = len(row.pods.split())
    await workloads.create_workload(case, "Deployment", count if row.replicas is None else row.replicas)
    await case.set_status("Deployment", "web", replicas=count)
    await workloads.wait_for_pod_cache(case)


async def _create_hpa(case, metrics: list[dict], name: str = "web", **spec) -> None:
    await case.create(
        _HPA, name, spec={"scaleTargetRef": _DEPLOYMENT, "maxReplicas": 20, "metrics": metrics, **spec}
    )


async def _first_status(case, reason: str = "") -> dict:
    """Returns the first version that has conditions, or one with this reason."""

    async def find() -> dict | None:
        for hpa in case.history(_HPA):
            reasons = [item["reason"] for item in hpa.get("status", {}).get("conditions") or ()]
            if hpa["metadata"]["name"] == "web" and (reason in reasons if reason else reasons):
                return hpa
        return None

    return await case.wait_until(find, f"the HPA's status {reason}")


def _summary(hpa: dict) -> dict:
    return {**hpa["status"], "conditions": workloads.conditions_of(hpa)}


async def _note_first_sync(case) -> None:
    hpa = await _first_status(case)
    case.note("status", _summary(hpa))
    failed = any(
        line.startswith(("AbleToScale False", "ScalingActive False Fail", "ScalingActive False Inv"))
        for line in workloads.conditions_of(hpa)
    )
    if failed or "lastScaleTime" in hpa["status"]:
        last = ("SuccessfulRescale", "FailedComputeMetricsReplicas", "FailedGetScale", "FailedRescale")
        await workloads.wait_for_event(case, *last)
        events = [f"{event['reason']}: {event['message']}" for event in case.history("Event")]
        case.note("events", events[: next(n for n, line in enumerate(events, 1) if line.startswith(last))])
    await case.delete(_HPA, "web")


async def first_sync(case, row: Row) -> None:
    await _prepare(case, row)
    await _create_hpa(case, row.metrics, **row.spec)
    await _note_first_sync(case)
    if "lastScaleTime" not in case.outcome["status"] or row.replicas is None:
        case.note("requests", sorted(_APIS.requests[case.namespace]))


_POD_LOADS = {
    "up": "100m 90m",
    "down": "10m 10m 20m 1m",
    "within-tolerance": "55m 55m",
    "missing-up": "200m 200m -",
    "missing-down": "10m 10m 10m 10m -",
    "missing-reverses": "60m - -",
    "pending-up": "200m 0:pending",
    "pending-down": "10m 10m 900m:pending 900m:failed",
    "starting": "150m 900m:starting 900m:just-ready 900m:never-ready 900m:no-start-time 150m:unready-later",
    "all-pending": "50m:pending",
    "no-metrics": "- -",
}
SUITE.table(
    {
        **{f"cpu-{name}": Row([_CPU], pods) for name, pods in _POD_LOADS.items()},
        **{f"pods-{name}": Row([_PODS], _POD_LOADS[name]) for name in list(_POD_LOADS)[1::2]},
        "pods-pending-up": Row([_PODS], _POD_LOADS["pending-up"]),
        "pods-negative": Row([_PODS], "-1m -2m"),
        "pods-without-timestamps": Row([_PODS], "90m 90m", item={"timestamp": None}),
        "pods-with-selector": Row([_custom("Pods", _average("50m"), selector=_QUEUE)]),
        "cpu-above-full-use": Row([_resource(_utilization(200))], "20m 20m 20m -"),
        "cpu-average": Row([_resource(_average("20m"))], "49000001n 50m"),
        "cpu-more-replicas-than-pods": Row([_CPU], "100m 100m -", replicas=9),
        "cpu-without-window": Row([_CPU], "90m 90m", item={"window": "0s", "timestamp": None}),
        "cpu-without-usage": Row([_CPU], item={"containers": [{"name": "main", "usage": None}]}),
        "cpu-sidecar": Row([_CPU], "90m", pod_spec={"initContainers": [_SIDECAR]}),
        # With several pods, upstream's message names a random one.
        "cpu-without-request": Row([_CPU], "50m", pod_spec={"containers": [_MAIN, _BARE]}),
        "cpu-without-request-or-ready-pod": Row([_CPU], "5m:pending", pod_spec={"containers": [_BARE]}),
        "cpu-pod-level": Row([_CPU], "90m", pod_spec={"containers": [_BARE], "resources": _REQUESTS}),
        "container": Row(
            [_resource(_utilization(20), container="main")], pod_spec={"containers": [_MAIN, _BARE]}
        ),
        "container-without-request": Row(
            [_resource(_utilization(20), container="bare")], "50m", pod_spec={"containers": [_BARE]}
        ),
        "object-value": Row([_object(_value("10"))], "- - -:never-ready", ("25",)),
        "object-average": Row([_object(_average("10"), selector=_QUEUE)], values=("35",)),
        "object-average-within-tolerance": Row([_object(_average("10"))], values=("21",)),
        "object-namespace": Row([_object(_value("10"), {**_SERVICE, "kind": "Namespace"})], values=("15",)),
        "object-of-removed-version": Row(
            [_object(_value("10"), {**_DEPLOYMENT, "apiVersion": "apps/v1beta1"})], values=("15",)
        ),
        "object-custom-resource": Row(
            [_object(_value("10"), {"apiVersion": "example.com/v1", "kind": "App", "name": "a"})],
            values=("15",),
        ),
        "object-of-unknown-kind": Row([_object(_value("10"), {**_DEPLOYMENT, "kind": "Rollout"})]),
        "object-with-two-values": Row([_object(_value("10"))], values=("15", "1")),
        "object-without-value": Row([_object(_average("10"))]),
        "object-without-pods": Row([_object(_value("10"))], "", ("25",), replicas=1),
        "external-value": Row([_TOTAL], values=("10", 5, "1500m")),
        "external-average": Row([_custom("External", _average("10"), selector=_QUEUE)], values=("35",)),
        "external-without-timestamp": Row([_SHARED], values=("35",), item={"timestamp": None}),
        "external-name-in-capitals": Row([_custom("External", _average("10"), "Load")], values=("35",)),
        "external-name-with-punctuation": Row([_custom("External", _value("1"), "a.b|c d?e#f", {})]),
        "external-negative": Row([_TOTAL], values=("-35",)),
        "external-missing": Row([_SHARED], values=None),
        "external-empty": Row([_TOTAL]),
        "external-without-pods": Row([_TOTAL], "", ("25",), replicas=1),
        "highest-metric-wins": Row([_CPU, _SHARED], "60m 60m", ("39",)),
        "failed-metric-blocks-scale-down": Row([_TOTAL, _CPU], "1m 1m"),
        "failed-metric-allows-scale-up": Row([_TOTAL, _CPU], "90m 90m"),
        "above-maximum": Row([_CPU], replicas=30),
        "below-minimum": Row([_CPU], replicas=2, spec={"minReplicas": 3}),
        "scaled-to-zero-by-hand": Row([_SHARED], "", ("35",)),
        "default-rate-limit": Row([_SHARED], values=("900",)),
        "maximum": Row([_SHARED], values=("900",), spec={"maxReplicas": 3}),
        "unknown-kind": Row([_CPU], spec={"scaleTargetRef": {**_DEPLOYMENT, "kind": "Rollout"}}),
        "missing-target": Row([_CPU], spec={"scaleTargetRef": {**_DEPLOYMENT, "name": "other"}}),
        "target-of-removed-version": Row(
            [_CPU], "90m", spec={"scaleTargetRef": {**_DEPLOYMENT, "apiVersion": "apps/v1beta2"}}
        ),
        "memory": Row([_resource(_average("1Mi"), "memory")], "2Mi 2Mi"),
        "unknown-container": Row([_resource(_utilization(20), container="other")]),
        "external-beyond-64-bits": Row([_TOTAL], values=("9P", "9P")),
    }
)(first_sync)


@SUITE.table(
    {
        "up-by-most": ("900", {"scaleUp": _rules(Pods=3, Percent=25)}),
        "up-by-least": ("900", {"scaleUp": _rules("Min", Pods=5, Percent=25)}),
        "up-disabled": ("900", {"scaleUp": _rules("Disabled")}),
        "up-stabilized": ("900", {"scaleUp": _rules(window=3600)}),
        "up-to-maximum": ("900", {"scaleUp": _rules(Pods=50)}),
        "down-by-most": ("1", {"scaleDown": _rules(Pods=1, Percent=25)}),
        "down-by-least": ("1", {"scaleDown": _rules("Min", Pods=1, Percent=25)}),
        "down-disabled": ("1", {"scaleDown": _rules("Disabled")}),
        "down-stabilized": ("1", {"scaleDown": _rules(window=3600)}),
        "down-to-minimum": ("0", {"scaleUp": _rules()}),
        "lower-tolerance": ("105", {"scaleUp": {"tolerance": "0.01"}}),
        "higher-tolerance": ("60", {"scaleDown": {"tolerance": "0.5"}}),
    }
)
async def behavior(case, row):
    value, rules = row
    await workloads.create_workload(case, "Deployment", 10)
    await case.set_status("Deployment", "web", replicas=10)
    _set_values(case, [value])
    await _create_hpa(case, [_SHARED], behavior=rules)
    await _note_first_sync(case)


@SUITE.table({"up": ("900", "scaleUp"), "down": ("1", "scaleDown")})
async def policy_counts_the_earlier_steps_of_its_period(case, row):
    value, direction = row
    await _prepare(case, Row([_SHARED], "- - - - - -", (value,)))
    await _create_hpa(case, [_SHARED], behavior={direction: _rules(Pods=2)})
    case.note("after the first step", _summary(await _first_status(case, "ReadyForNewScale")))
    await case.delete(_HPA, "web")


@SUITE.table({"selector": "app=web", "no-selector": ""})
async def custom_resource_is_scaled_whatever_version_the_hpa_names(case, selector):
    await workloads.create_app(case, replicas=1, selector=selector)
    _set_values(case, ["35"])
    await _create_hpa(
        case, [_SHARED], scaleTargetRef={"apiVersion": "example.com/v1", "kind": "App", "name": "web"}
    )
    await _note_first_sync(case)


@SUITE.table(
    {
        "negative-average": ("hpa-negative-average", Row([_SHARED], values=("-35",)), 1),
        "other-target-type": (
            "hpa-object-target-type",
            Row([_object({"type": "Value", "averageValue": "10"})], values=("35",)),
            4,
        ),
    }
)
async def accepted_difference(case, row):
    name, scenario, ours = row
    await _prepare(case, scenario)
    await _create_hpa(case, scenario.metrics)
    replicas = (await _first_status(case))["status"]["desiredReplicas"]
    await case.delete(_HPA, "web")
    case.note("replicas", replicas, accepted=name)
    assert case.is_upstream or replicas == ours


@SUITE.case
async def two_hpas_for_the_same_pods_stop_scaling(case):
    await _prepare(case, Row([_CPU]))
    for name in ("web", "other"):
        await _create_hpa(case, [_CPU], name)
    message = get_condition(await _first_status(case, "AmbiguousSelector"), "ScalingActive")["message"]
    case.note("message", sorted(message.replace("[", "").replace("])", "").split()))
    for name in ("web", "other"):
        await case.delete(_HPA, name)


@SUITE.case
async def workload_is_scaled_to_zero_and_back(case):
    await _prepare(case, Row([_TOTAL], "-", ("0",)))
    await _create_hpa(case, [_TOTAL], minReplicas=0)
    case.note("down", workloads.conditions_of(await _first_status(case, "ScaledToZero")))
    _set_values(case, ["25"])
    hpa = await _first_status(case, "NotScaledToZero")
    case.note("up", [hpa["status"]["desiredReplicas"], workloads.conditions_of(hpa)])
    await case.delete(_HPA, "web")
