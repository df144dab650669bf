"""Strategies for the apps, batch, autoscaling and policy groups.

Source: kubernetes/kubernetes pkg/registry/{apps,batch,autoscaling,policy}/*/strategy.go.
"""

from __future__ import annotations

from control_plane.api import errors, go_numbers, meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import workloads as defaults
from control_plane.apiserver.registry.defaults.workloads import TEMPLATE_GENERATION
from control_plane.apiserver.registry.strategy import PrepareCreate, Strategy
from control_plane.apiserver.registry.validation import autoscaling, batch, policy
from control_plane.apiserver.registry.validation import workloads as validation
from control_plane.apiserver.request import RequestContext


def _status(**fields: int | None) -> PrepareCreate:
    """Returns a hook that sets the initial status to the fields that upstream always serializes."""

    def prepare(context: RequestContext, obj: Object) -> None:
        obj["status"] = dict(fields)

    return prepare


# ---- jobs

_UID, _LEGACY_UID = "batch.kubernetes.io/controller-uid", "controller-uid"
_NAME, _LEGACY_NAME = "batch.kubernetes.io/job-name", "job-name"


def create_job(context: RequestContext, obj: Object) -> None:
    """Generates the Job's selector and labels from its UID, unless ``manualSelector`` is set.

    Conflicting values from the user are kept, so that validation rejects them.
    """
    spec = obj["spec"]
    obj["status"] = {}
    if spec.get("manualSelector"):
        return
    own, uid = obj["metadata"], obj["metadata"]["uid"]
    name = own.get("name") or ""
    template = spec["template"] = dict(spec.get("template") or {})
    metadata = template["metadata"] = dict(template.get("metadata") or {})
    given = metadata.get("labels")
    generated = {_LEGACY_NAME: name, _NAME: name, _LEGACY_UID: uid, _UID: uid}
    metadata["labels"] = {**generated, **(given or {})}
    if not own.get("labels") or own["labels"] is given:
        # A Job without labels gets its template's labels, including the generated ones (see
        # `defaults.workloads.job`).
        own["labels"] = dict(metadata["labels"])
    selector = spec.get("selector") or {}
    spec["selector"] = {**selector, "matchLabels": {_UID: uid, **(selector.get("matchLabels") or {})}}


def update_job(context: RequestContext, new: Object, old: Object) -> None:
    """Keeps ``manualSelector`` unset on Jobs that an earlier release stored without it."""
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    if spec.get("manualSelector") is False and "manualSelector" not in old_spec:
        new["spec"] = {name: value for name, value in spec.items() if name != "manualSelector"}


# ---- daemon sets


def _template_generation(obj: Object) -> int:
    text = meta.annotations_of(obj).get(TEMPLATE_GENERATION, "0")
    try:
        return go_numbers.parse(text)
    except ValueError as error:
        raise errors.bad_request(
            f'DaemonSet in version "v1" cannot be handled as a DaemonSet: {error}'
        ) from error


def _note_template_generation(obj: Object, number: int) -> None:
    metadata = obj["metadata"]
    metadata["annotations"] = {**(metadata.get("annotations") or {}), TEMPLATE_GENERATION: str(number)}


def create_daemon_set(context: RequestContext, obj: Object) -> None:
    _note_template_generation(obj, max(1, _template_generation(obj)))


def update_daemon_set(context: RequestContext, new: Object, old: Object) -> None:
    """Increments the template generation annotation when the pod template changes."""
    _template_generation(new)  # Checks that it is a number.
    number = _template_generation(old)
    if (new.get("spec") or {}).get("template") != (old.get("spec") or {}).get("template"):
        # A DaemonSet from an earlier release has no annotation yet.
        _note_template_generation(new, max(1, number) + 1)
    elif number:
        _note_template_generation(new, number)


def job_fields(obj: Object) -> dict[str, str]:
    return {"status.successful": str((obj.get("status") or {}).get("succeeded") or 0)}


def _deployment_generation(obj: Object) -> object:
    """Returns what increments a Deployment's generation: its spec and its annotations."""
    return obj.get("spec"), obj["metadata"].get("annotations") or {}


STRATEGIES = {
    ("apps", "deployments"): Strategy(
        default=defaults.deployment,
        validate=validation.deployment,
        validate_update=validation.deployment_update,
        validate_status=validation.deployment_status_update,
        generation=True,
        generation_of=_deployment_generation,
        status_keeps=("labels",),
    ),
    ("apps", "replicasets"): Strategy(
        default=defaults.replica_set,
        prepare_create=(_status(replicas=0),),
        validate=validation.replica_set,
        validate_update=validation.replica_set_update,
        validate_status=validation.replica_set_status_update,
        generation=True,
        fields=lambda obj: {"status.replicas": str((obj.get("status") or {}).get("replicas") or 0)},
        field_names=frozenset(("status.replicas",)),
    ),
    ("apps", "daemonsets"): Strategy(
        default=defaults.daemon_set,
        prepare_create=(
            _status(currentNumberScheduled=0, desiredNumberScheduled=0, numberMisscheduled=0, numberReady=0),
            create_daemon_set,
        ),
        prepare_update=(update_daemon_set,),
        validate=validation.daemon_set,
        validate_update=validation.daemon_set_update,
        validate_status=validation.daemon_set_status_update,
        generation=True,
    ),
    ("apps", "statefulsets"): Strategy(
        default=defaults.stateful_set,
        prepare_create=(_status(availableReplicas=0, replicas=0),),
        validate=validation.stateful_set,
        validate_update=validation.stateful_set_update,
        validate_status=validation.stateful_set_status_update,
        check_name=validation_names.name_is_dns_label,
        generation=True,
    ),
    ("apps", "controllerrevisions"): Strategy(
        validate=validation.controller_revision,
        validate_update=validation.controller_revision_update,
    ),
    ("batch", "jobs"): Strategy(
        default=defaults.job,
        prepare_create=(create_job,),
        prepare_update=(update_job,),
        validate=batch.job,
        validate_update=batch.job_update,
        validate_status=batch.job_status_update,
        generation=True,
        policy="Orphan",
        orphan_warning=(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to "
            "remove them or set propagationPolicy=Orphan to suppress this warning"
        ),
        fields=job_fields,
        field_names=frozenset(("status.successful",)),
        field_error='field label "{}" not supported for Job',
    ),
    ("batch", "cronjobs"): Strategy(
        default=defaults.cron_job,
        validate=batch.cron_job,
        validate_update=batch.cron_job_update,
        generation=True,
    ),
    ("autoscaling", "horizontalpodautoscalers"): Strategy(
        default=defaults.autoscaler_v2,
        prepare_create=(_status(currentMetrics=None, desiredReplicas=0),),
        validate=autoscaling.autoscaler,
        validate_update=autoscaling.autoscaler_update,
        generation=True,
    ),
    ("policy", "poddisruptionbudgets"): Strategy(
        prepare_create=(_status(currentHealthy=0, desiredHealthy=0, disruptionsAllowed=0, expectedPods=0),),
        validate=policy.disruption_budget,
        validate_update=lambda new, old: policy.disruption_budget(new),
        generation=True,
        unconditional_update=False,
    ),
}
