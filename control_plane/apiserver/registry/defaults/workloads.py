"""Defaults of apps, batch and autoscaling.

Source: kubernetes/kubernetes pkg/apis/{apps,batch}/v1/defaults.go, pkg/apis/autoscaling/{v1,v2}/defaults.go.
"""

from control_plane.api import conversion, meta
from control_plane.api import pod_defaults as pods
from control_plane.api.meta import Object

#: This annotation holds a legacy field. Upstream always sets it, and the strategy increments it.
TEMPLATE_GENERATION = "deprecated.daemonset.template.generation"


def _ensure_section(parent: Object, name: str) -> Object:
    section: Object | None = parent.get(name)
    if section is None:
        section = parent[name] = {}
    return section


def _set_if_unset(parent: Object, name: str, value: object) -> None:
    if parent.get(name) is None:
        parent[name] = value


def default_deployment(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    pods.default_workload_template(spec)
    _set_if_unset(spec, "replicas", 1)
    strategy = _ensure_section(spec, "strategy")
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
    if strategy["type"] == "RollingUpdate":
        rolling_update = _ensure_section(strategy, "rollingUpdate")
        _set_if_unset(rolling_update, "maxUnavailable", "25%")
        _set_if_unset(rolling_update, "maxSurge", "25%")
    _set_if_unset(spec, "revisionHistoryLimit", 10)
    _set_if_unset(spec, "progressDeadlineSeconds", 600)


def default_daemon_set(obj: Object) -> None:
    _set_if_unset(_ensure_section(_ensure_section(obj, "metadata"), "annotations"), TEMPLATE_GENERATION, "0")
    spec = _ensure_section(obj, "spec")
    pods.default_workload_template(spec)
    strategy = _ensure_section(spec, "updateStrategy")
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
    if strategy["type"] == "RollingUpdate":
        rolling_update = _ensure_section(strategy, "rollingUpdate")
        _set_if_unset(rolling_update, "maxUnavailable", 1)
        _set_if_unset(rolling_update, "maxSurge", 0)
    _set_if_unset(spec, "revisionHistoryLimit", 10)


def default_stateful_set(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    pods.default_workload_template(spec)
    if not spec.get("podManagementPolicy"):
        spec["podManagementPolicy"] = "OrderedReady"
    strategy = _ensure_section(spec, "updateStrategy")
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
        _ensure_section(strategy, "rollingUpdate")
    if strategy["type"] == "RollingUpdate" and strategy.get("rollingUpdate") is not None:
        _set_if_unset(strategy["rollingUpdate"], "partition", 0)
        _set_if_unset(strategy["rollingUpdate"], "maxUnavailable", 1)
    retention = _ensure_section(spec, "persistentVolumeClaimRetentionPolicy")
    for field in ("whenDeleted", "whenScaled"):
        if not retention.get(field):
            retention[field] = "Retain"
    _set_if_unset(spec, "replicas", 1)
    _set_if_unset(spec, "revisionHistoryLimit", 10)
    for claim in spec.get("volumeClaimTemplates") or ():
        claim["kind"], claim["apiVersion"] = "PersistentVolumeClaim", "v1"
        pods.default_pvc_spec(_ensure_section(claim, "spec"))
        if not _ensure_section(claim, "status").get("phase"):
            claim["status"]["phase"] = "Pending"


def default_replica_set(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    pods.default_workload_template(spec)
    _set_if_unset(spec, "replicas", 1)


def _default_job_spec(spec: Object) -> None:
    pods.default_workload_template(spec)
    if spec.get("completions") is None and spec.get("parallelism") is None:
        spec["completions"] = spec["parallelism"] = 1
    _set_if_unset(spec, "parallelism", 1)
    _set_if_unset(spec, "backoffLimit", 6 if spec.get("backoffLimitPerIndex") is None else 2**31 - 1)
    _set_if_unset(spec, "completionMode", "NonIndexed")
    _set_if_unset(spec, "suspend", False)
    failure = spec.get("podFailurePolicy")
    _set_if_unset(spec, "podReplacementPolicy", "TerminatingOrFailed" if failure is None else "Failed")
    for rule in (failure or {}).get("rules") or ():
        for pattern in rule.get("onPodConditions") or ():
            if not pattern.get("status"):
                pattern["status"] = "True"


def default_job(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    _default_job_spec(spec)
    _set_if_unset(spec, "manualSelector", False)
    labels = ((spec.get("template") or {}).get("metadata") or {}).get("labels")
    metadata = _ensure_section(obj, "metadata")
    if labels and not metadata.get("labels"):
        # The dict is shared, so that labels generated for the template also appear on the Job.
        metadata["labels"] = labels


def default_cron_job(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    if not spec.get("concurrencyPolicy"):
        spec["concurrencyPolicy"] = "Allow"
    _set_if_unset(spec, "suspend", False)
    _set_if_unset(spec, "successfulJobsHistoryLimit", 3)
    _set_if_unset(spec, "failedJobsHistoryLimit", 1)
    template = _ensure_section(spec, "jobTemplate")
    _ensure_section(template, "metadata")
    # The other Job fields are defaulted when a Job is created.
    pods.default_workload_template(_ensure_section(template, "spec"))
    for rule in (template["spec"].get("podFailurePolicy") or {}).get("rules") or ():
        for pattern in rule.get("onPodConditions") or ():
            if not pattern.get("status"):
                pattern["status"] = "True"


def _merge_scaling_rules(rules: Object | None, default: Object) -> Object:
    return {**default, **{key: value for key, value in (rules or {}).items() if value is not None}}


def _drop_annotations(obj: Object, names: frozenset[str]) -> None:
    metadata = obj.get("metadata") or {}
    annotations = metadata.get("annotations") or {}
    if not names.isdisjoint(annotations):
        remaining_annotations = {key: value for key, value in annotations.items() if key not in names}
        obj["metadata"] = {**metadata, "annotations": remaining_annotations}


def default_autoscaler_v2(obj: Object) -> None:
    # These annotations come from v1 clients. In v2, the fields take precedence.
    _drop_annotations(obj, conversion.AUTOSCALER_ANNOTATIONS)
    spec = _ensure_section(obj, "spec")
    _set_if_unset(spec, "minReplicas", 1)
    if not spec.get("metrics"):
        target = {"type": "Utilization", "averageUtilization": 80}
        spec["metrics"] = [{"type": "Resource", "resource": {"name": "cpu", "target": target}}]
    behavior = spec.get("behavior")
    if behavior is not None:
        behavior["scaleUp"] = _merge_scaling_rules(
            behavior.get("scaleUp"),
            {
                "stabilizationWindowSeconds": 0,
                "selectPolicy": "Max",
                "policies": [
                    {"type": "Pods", "value": 4, "periodSeconds": 15},
                    {"type": "Percent", "value": 100, "periodSeconds": 15},
                ],
            },
        )
        behavior["scaleDown"] = _merge_scaling_rules(
            behavior.get("scaleDown"),
            {
                "selectPolicy": "Max",
                "policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}],
            },
        )


def default_autoscaler_v1(obj: Object) -> None:
    spec = _ensure_section(obj, "spec")
    _set_if_unset(spec, "minReplicas", 1)
    if conversion.AUTOSCALER_METRICS not in meta.annotations_of(obj):
        _set_if_unset(spec, "targetCPUUtilizationPercentage", 80)
