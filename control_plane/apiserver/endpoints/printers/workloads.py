"""Table printers for apps, batch, autoscaling, policy and ReplicationControllers.

Source: kubernetes/kubernetes pkg/printers/internalversion/printers.go.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from control_plane.api import meta
from control_plane.apiserver.endpoints.printers import common
from control_plane.apiserver.endpoints.printers.common import (
    Cells,
    Column,
    Printer,
    integer,
    number,
    part,
    text,
)

_SHOWN_METRICS: Final = 2


def _replica_cells(obj: meta.Object, now: datetime) -> Cells:
    selector = part(obj, "spec", "selector")
    # A replication controller's selector is a plain map, all others' are selector objects.
    shown = (
        common.labels(selector)
        if obj.get("kind") == "ReplicationController"
        else common.label_selector(selector)
    )
    return [
        meta.name_of(obj), number(obj, "spec", "replicas"), number(obj, "status", "replicas"),
        number(obj, "status", "readyReplicas"), common.age(obj, now),
        *common.containers(part(obj, "spec", "template")), shown,
    ]  # fmt: skip


def _deployment_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), f"{number(obj, 'status', 'readyReplicas')}/{number(obj, 'spec', 'replicas')}",
        number(obj, "status", "updatedReplicas"), number(obj, "status", "availableReplicas"), common.age(obj,
        now), *common.containers(part(obj, "spec", "template")), common.label_selector(part(obj, "spec",
        "selector")),
    ]  # fmt: skip


def _stateful_set_cells(obj: meta.Object, now: datetime) -> Cells:
    ready = f"{number(obj, 'status', 'readyReplicas')}/{number(obj, 'spec', 'replicas')}"
    return [meta.name_of(obj), ready, common.age(obj, now), *common.containers(part(obj, "spec", "template"))]


def _daemon_set_cells(obj: meta.Object, now: datetime) -> Cells:
    counts = (
        "desiredNumberScheduled", "currentNumberScheduled", "numberReady", "updatedNumberScheduled",
        "numberAvailable",
    )  # fmt: skip
    return [
        meta.name_of(obj), *(number(obj, "status", field) for field in counts),
        common.labels(part(obj, "spec", "template", "spec", "nodeSelector")), common.age(obj, now),
        *common.containers(part(obj, "spec", "template")), common.label_selector(part(obj, "spec",
        "selector")),
    ]  # fmt: skip


def _controller_revision_cells(obj: meta.Object, now: datetime) -> Cells:
    owner = meta.controller_of(obj)
    shown = common.NONE
    if owner is not None:
        kind = meta.gvk_of(owner)
        resource = f"{kind.kind.lower()}.{kind.group}" if kind.group else kind.kind.lower()
        shown = f"{resource}/{owner.get('name', '')}"
    return [meta.name_of(obj), shown, number(obj, "revision"), common.age(obj, now)]


def _job_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), _job_status(obj), _job_completions(obj), _job_duration(obj, now), common.age(obj,
        now), *common.containers(part(obj, "spec", "template")), common.label_selector(part(obj, "spec",
        "selector")),
    ]  # fmt: skip


def _job_status(job: meta.Object) -> str:
    if meta.is_condition_true(job, "Complete"):
        return "Complete"
    if meta.is_condition_true(job, "Failed"):
        return "Failed"
    if meta.is_deleting(job):
        return "Terminating"
    for condition in ("Suspended", "FailureTarget", "SuccessCriteriaMet"):
        if meta.is_condition_true(job, condition):
            return condition
    return "Running"


def _job_completions(job: meta.Object) -> str:
    succeeded = number(job, "status", "succeeded")
    completions = part(job, "spec", "completions")
    if completions is not None:
        return f"{succeeded}/{completions}"
    parallelism = number(job, "spec", "parallelism")
    return f"{succeeded}/1 of {parallelism}" if parallelism > 1 else f"{succeeded}/1"


def _job_duration(job: meta.Object, now: datetime) -> str:
    start, end = part(job, "status", "startTime"), part(job, "status", "completionTime")
    if not start:
        return ""
    return common.since(start, meta.parse_time(end) if end else now)


def _cron_job_cells(obj: meta.Object, now: datetime) -> Cells:
    last = part(obj, "status", "lastScheduleTime")
    job = part(obj, "spec", "jobTemplate", "spec") or {}
    return [
        meta.name_of(obj), text(obj, "spec", "schedule"), text(obj, "spec", "timeZone", default=common.NONE),
        common.boolean(part(obj, "spec", "suspend")), len(part(obj, "status", "active") or ()),
        common.since(last, now) if last else common.NONE, common.age(obj, now),
        *common.containers(job.get("template")), common.label_selector(job.get("selector")),
    ]  # fmt: skip


def _autoscaler_cells(obj: meta.Object, now: datetime) -> Cells:
    reference = part(obj, "spec", "scaleTargetRef") or {}
    return [
        meta.name_of(obj), f"{reference.get('kind', '')}/{reference.get('name', '')}", _targets(obj),
        text(obj, "spec", "minReplicas", default=common.UNSET), number(obj, "spec", "maxReplicas"),
        number(obj, "status", "currentReplicas"), common.age(obj, now),
    ]  # fmt: skip


def _targets(scaler: meta.Object) -> str:
    metrics = part(scaler, "spec", "metrics") or ()
    if not metrics:
        return common.NONE
    current = part(scaler, "status", "currentMetrics") or ()
    shown = [
        _target(metric, current[index] if index < len(current) else {})
        for index, metric in enumerate(metrics)
    ]
    joined = ", ".join(shown[:_SHOWN_METRICS])
    return f"{joined} + {len(shown) - _SHOWN_METRICS} more..." if len(shown) > _SHOWN_METRICS else joined


def _target(metric: Mapping[str, Any], current: Mapping[str, Any]) -> str:
    type_ = text(metric, "type")
    source = type_[:1].lower() + type_[1:]
    target = part(metric, source, "target") or {}
    actual = part(current, source, "current") or {}
    if type_ in ("Resource", "ContainerResource"):
        prefix = f"{text(metric, source, 'name')}: "
        if target.get("averageValue") is not None:
            return f"{prefix}{text(actual, 'averageValue', default=common.UNKNOWN)}/{target['averageValue']}"
        found, wanted = actual.get("averageUtilization"), target.get("averageUtilization")
        left = common.UNKNOWN if found is None else f"{found}%"
        return f"{prefix}{left}/{'<auto>' if wanted is None else f'{wanted}%'}"
    if type_ == "Pods":
        return f"{text(actual, 'averageValue', default=common.UNKNOWN)}/{text(target, 'averageValue')}"
    if type_ in ("Object", "External"):
        if target.get("averageValue") is not None:
            return f"{text(actual, 'averageValue', default=common.UNKNOWN)}/{target['averageValue']} (avg)"
        return f"{text(actual, 'value', default=common.UNKNOWN)}/{text(target, 'value')}"
    return "<unknown type>"


def _disruption_budget_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), text(obj, "spec", "minAvailable", default="N/A"),
        text(obj, "spec", "maxUnavailable", default="N/A"), number(obj, "status", "disruptionsAllowed"),
        common.age(obj, now),
    ]  # fmt: skip


def _scale_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), number(obj, "spec", "replicas"), number(obj, "status", "replicas"), common.age(obj,
        now)
    ]  # fmt: skip


_REPLICAS: Final = Printer(
    (
        common.NAME, integer("Desired", "The desired number of replicas."),
        integer("Current", "The current number of replicas."),
        integer("Ready", "How many replicas are ready."),
        common.AGE, *common.CONTAINERS, common.SELECTOR,
    ),
    _replica_cells,
)  # fmt: skip

PRINTERS: Final[dict[tuple[str, str], Printer]] = {
    ("", "ReplicationController"): _REPLICAS,
    ("apps", "ReplicaSet"): _REPLICAS,
    ("apps", "Deployment"): Printer(
        (
            common.NAME,
            Column("Ready", description="The ready and desired numbers of replicas."),
            Column("Up-to-date", description="How many replicas have the newest template."),
            Column("Available", description="How many replicas have been ready for long enough."),
            common.AGE,
            *common.CONTAINERS,
            common.SELECTOR,
        ),
        _deployment_cells,
    ),
    ("apps", "StatefulSet"): Printer(
        (
            common.NAME,
            Column("Ready", description="The ready and desired numbers of replicas."),
            common.AGE,
            *common.CONTAINERS,
        ),
        _stateful_set_cells,
    ),
    ("apps", "DaemonSet"): Printer(
        (
            common.NAME,
            integer("Desired", "How many nodes should run the pod."),
            integer("Current", "How many of those nodes run the pod."),
            integer("Ready", "How many are ready."),
            integer("Up-to-date", "How many have the newest template."),
            integer("Available", "How many have been ready for long enough."),
            Column("Node Selector", description="Labels of the nodes that run the pod."),
            common.AGE,
            *common.CONTAINERS,
            common.SELECTOR,
        ),
        _daemon_set_cells,
    ),
    ("apps", "ControllerRevision"): Printer(
        (
            common.NAME,
            Column("Controller", description="Controller of the object"),
            Column("Revision", description="The order of the state in the history."),
            common.AGE,
        ),
        _controller_revision_cells,
    ),
    ("batch", "Job"): Printer(
        (
            common.NAME,
            Column("Status", description="Status of the job."),
            Column("Completions", description="Successful pods and how many are needed."),
            Column("Duration", description="Time required to complete the job."),
            common.AGE,
            *common.CONTAINERS,
            common.SELECTOR,
        ),
        _job_cells,
    ),
    ("batch", "CronJob"): Printer(
        (
            common.NAME,
            Column("Schedule", description="The schedule, as a cron expression."),
            Column("Timezone", description="The time zone of the schedule."),
            Column("Suspend", "boolean", "Whether the CronJob is suspended."),
            integer("Active", "How many jobs run now."),
            Column("Last Schedule", description="When a job was last started."),
            common.AGE,
            *common.CONTAINERS,
            common.SELECTOR,
        ),
        _cron_job_cells,
    ),
    ("autoscaling", "HorizontalPodAutoscaler"): Printer(
        (
            common.NAME,
            Column("Reference", description="What is scaled."),
            Column("Targets", description="The current and target values of the metrics."),
            Column("MinPods", description="The minimum number of replicas."),
            Column("MaxPods", description="The maximum number of replicas."),
            Column("Replicas", description="The current number of replicas."),
            common.AGE,
        ),
        _autoscaler_cells,
    ),
    ("autoscaling", "Scale"): Printer(
        (
            common.NAME,
            integer("Desired", "The desired number of replicas."),
            integer("Available", "The current number of replicas."),
            common.AGE,
        ),
        _scale_cells,
    ),
    ("policy", "PodDisruptionBudget"): Printer(
        (
            common.NAME,
            Column("Min Available", description="The minimum number of pods that must be available."),
            Column("Max Unavailable", description="The maximum number of pods that may be unavailable."),
            integer("Allowed Disruptions", "Calculated number of pods that may be disrupted at this time."),
            common.AGE,
        ),
        _disruption_budget_cells,
    ),
}
