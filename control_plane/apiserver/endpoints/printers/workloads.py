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
    integer_column,
    nested_int,
    nested_string,
    nested_value,
)

_MAX_LISTED_METRICS: Final = 2


def _replica_set_cells(obj: meta.Object, now: datetime) -> Cells:
    selector = nested_value(obj, "spec", "selector")
    # A replication controller's selector is a plain map, all others' are selector objects.
    selector_cell = (
        common.format_labels(selector)
        if obj.get("kind") == "ReplicationController"
        else common.format_label_selector(selector)
    )
    return [
        meta.name_of(obj), nested_int(obj, "spec", "replicas"), nested_int(obj, "status", "replicas"),
        nested_int(obj, "status", "readyReplicas"), common.age(obj, now),
        *common.container_names_and_images(nested_value(obj, "spec", "template")), selector_cell,
    ]  # fmt: skip


def _deployment_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj),
        f"{nested_int(obj, 'status', 'readyReplicas')}/{nested_int(obj, 'spec', 'replicas')}",
        nested_int(obj, "status", "updatedReplicas"), nested_int(obj, "status", "availableReplicas"),
        common.age(obj, now), *common.container_names_and_images(nested_value(obj, "spec", "template")),
        common.format_label_selector(nested_value(obj, "spec", "selector")),
    ]  # fmt: skip


def _stateful_set_cells(obj: meta.Object, now: datetime) -> Cells:
    ready_cell = f"{nested_int(obj, 'status', 'readyReplicas')}/{nested_int(obj, 'spec', 'replicas')}"
    return [
        meta.name_of(obj),
        ready_cell,
        common.age(obj, now),
        *common.container_names_and_images(nested_value(obj, "spec", "template")),
    ]


def _daemon_set_cells(obj: meta.Object, now: datetime) -> Cells:
    counts = (
        "desiredNumberScheduled", "currentNumberScheduled", "numberReady", "updatedNumberScheduled",
        "numberAvailable",
    )  # fmt: skip
    return [
        meta.name_of(obj), *(nested_int(obj, "status", field) for field in counts),
        common.format_labels(nested_value(obj, "spec", "template", "spec", "nodeSelector")),
        common.age(obj, now), *common.container_names_and_images(nested_value(obj, "spec", "template")),
        common.format_label_selector(nested_value(obj, "spec", "selector")),
    ]  # fmt: skip


def _controller_revision_cells(obj: meta.Object, now: datetime) -> Cells:
    owner = meta.controller_of(obj)
    owner_cell = common.NONE
    if owner is not None:
        kind = meta.gvk_of(owner)
        resource = f"{kind.kind.lower()}.{kind.group}" if kind.group else kind.kind.lower()
        owner_cell = f"{resource}/{owner.get('name', '')}"
    return [meta.name_of(obj), owner_cell, nested_int(obj, "revision"), common.age(obj, now)]


def _job_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), _job_status(obj), _job_completions(obj), _job_duration(obj, now),
        common.age(obj, now), *common.container_names_and_images(nested_value(obj, "spec", "template")),
        common.format_label_selector(nested_value(obj, "spec", "selector")),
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
    succeeded_count = nested_int(job, "status", "succeeded")
    completions = nested_value(job, "spec", "completions")
    if completions is not None:
        return f"{succeeded_count}/{completions}"
    parallelism = nested_int(job, "spec", "parallelism")
    return f"{succeeded_count}/1 of {parallelism}" if parallelism > 1 else f"{succeeded_count}/1"


def _job_duration(job: meta.Object, now: datetime) -> str:
    start, end = nested_value(job, "status", "startTime"), nested_value(job, "status", "completionTime")
    if not start:
        return ""
    return common.time_since(start, meta.parse_time(end) if end else now)


def _cron_job_cells(obj: meta.Object, now: datetime) -> Cells:
    last_run_at = nested_value(obj, "status", "lastScheduleTime")
    job = nested_value(obj, "spec", "jobTemplate", "spec") or {}
    return [
        meta.name_of(obj), nested_string(obj, "spec", "schedule"),
        nested_string(obj, "spec", "timeZone", default=common.NONE),
        common.format_bool(nested_value(obj, "spec", "suspend")),
        len(nested_value(obj, "status", "active") or ()),
        common.time_since(last_run_at, now) if last_run_at else common.NONE, common.age(obj, now),
        *common.container_names_and_images(job.get("template")),
        common.format_label_selector(job.get("selector")),
    ]  # fmt: skip


def _hpa_cells(obj: meta.Object, now: datetime) -> Cells:
    reference = nested_value(obj, "spec", "scaleTargetRef") or {}
    return [
        meta.name_of(obj), f"{reference.get('kind', '')}/{reference.get('name', '')}",
        _format_hpa_targets(obj), nested_string(obj, "spec", "minReplicas", default=common.UNSET),
        nested_int(obj, "spec", "maxReplicas"), nested_int(obj, "status", "currentReplicas"),
        common.age(obj, now),
    ]  # fmt: skip


def _format_hpa_targets(scaler: meta.Object) -> str:
    metrics = nested_value(scaler, "spec", "metrics") or ()
    if not metrics:
        return common.NONE
    current_metrics = nested_value(scaler, "status", "currentMetrics") or ()
    targets = [
        _format_hpa_target(metric, current_metrics[index] if index < len(current_metrics) else {})
        for index, metric in enumerate(metrics)
    ]
    joined_text = ", ".join(targets[:_MAX_LISTED_METRICS])
    return (
        f"{joined_text} + {len(targets) - _MAX_LISTED_METRICS} more..."
        if len(targets) > _MAX_LISTED_METRICS
        else joined_text
    )


def _format_hpa_target(metric: Mapping[str, Any], current_metric: Mapping[str, Any]) -> str:
    type_ = nested_string(metric, "type")
    source = type_[:1].lower() + type_[1:]
    target = nested_value(metric, source, "target") or {}
    current_value = nested_value(current_metric, source, "current") or {}
    if type_ in ("Resource", "ContainerResource"):
        prefix = f"{nested_string(metric, source, 'name')}: "
        if target.get("averageValue") is not None:
            current_average = nested_string(current_value, "averageValue", default=common.UNKNOWN)
            return f"{prefix}{current_average}/{target['averageValue']}"
        utilization, target_utilization = (
            current_value.get("averageUtilization"),
            target.get("averageUtilization"),
        )
        current_text = common.UNKNOWN if utilization is None else f"{utilization}%"
        return (
            f"{prefix}{current_text}/{'<auto>' if target_utilization is None else f'{target_utilization}%'}"
        )
    if type_ == "Pods":
        current_average = nested_string(current_value, "averageValue", default=common.UNKNOWN)
        return f"{current_average}/{nested_string(target, 'averageValue')}"
    if type_ in ("Object", "External"):
        if target.get("averageValue") is not None:
            current_average = nested_string(current_value, "averageValue", default=common.UNKNOWN)
            return f"{current_average}/{target['averageValue']} (avg)"
        return (
            f"{nested_string(current_value, 'value', default=common.UNKNOWN)}/"
            f"{nested_string(target, 'value')}"
        )
    return "<unknown type>"


def _disruption_budget_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_string(obj, "spec", "minAvailable", default="N/A"),
        nested_string(obj, "spec", "maxUnavailable", default="N/A"),
        nested_int(obj, "status", "disruptionsAllowed"), common.age(obj, now),
    ]  # fmt: skip


def _scale_cells(obj: meta.Object, now: datetime) -> Cells:
    return [
        meta.name_of(obj), nested_int(obj, "spec", "replicas"), nested_int(obj, "status", "replicas"),
        common.age(obj, now),
    ]  # fmt: skip


_REPLICAS: Final = Printer(
    (
        common.NAME, integer_column("Desired", "The desired number of replicas."),
        integer_column("Current", "The current number of replicas."),
        integer_column("Ready", "How many replicas are ready."),
        common.AGE, *common.CONTAINERS, common.SELECTOR,
    ),
    _replica_set_cells,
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
            integer_column("Desired", "How many nodes should run the pod."),
            integer_column("Current", "How many of those nodes run the pod."),
            integer_column("Ready", "How many are ready."),
            integer_column("Up-to-date", "How many have the newest template."),
            integer_column("Available", "How many have been ready for long enough."),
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
            integer_column("Active", "How many jobs run now."),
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
        _hpa_cells,
    ),
    ("autoscaling", "Scale"): Printer(
        (
            common.NAME,
            integer_column("Desired", "The desired number of replicas."),
            integer_column("Available", "The current number of replicas."),
            common.AGE,
        ),
        _scale_cells,
    ),
    ("policy", "PodDisruptionBudget"): Printer(
        (
            common.NAME,
            Column("Min Available", description="The minimum number of pods that must be available."),
            Column("Max Unavailable", description="The maximum number of pods that may be unavailable."),
            integer_column(
                "Allowed Disruptions", "Calculated number of pods that may be disrupted at this time."
            ),
            common.AGE,
        ),
        _disruption_budget_cells,
    ),
}
