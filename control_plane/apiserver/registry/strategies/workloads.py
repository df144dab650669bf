"""Strategies for the apps, batch, autoscaling and policy groups.

Source: kubernetes/kubernetes pkg/registry/{apps,batch,autoscaling,policy}/*/strategy.go.
"""

from control_plane.api import errors, go_numbers, meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.defaults import workloads as defaults
from control_plane.apiserver.registry.defaults.workloads import TEMPLATE_GENERATION
from control_plane.apiserver.registry.strategy import PrepareCreate, Strategy
from control_plane.apiserver.registry.validation import autoscaling, batch, policy
from control_plane.apiserver.registry.validation import workloads as validation
from control_plane.apiserver.request import RequestContext


def _initial_status_hook(**fields: int | None) -> PrepareCreate:
    """Returns a hook that sets the initial status to the fields that upstream always serializes."""

    def set_initial_status(context: RequestContext, obj: Object) -> None:
        obj["status"] = dict(fields)

    return set_initial_status


# ---- jobs

_UID, _LEGACY_UID = "batch.kubernetes.io/controller-uid", "controller-uid"
_NAME, _LEGACY_NAME = "batch.kubernetes.io/job-name", "job-name"


def prepare_job_create(context: RequestContext, obj: Object) -> None:
    """Generates the Job's selector and labels from its UID, unless ``manualSelector`` is set.

    Conflicting values from the user are kept, so that validation rejects them.
    """
    spec = obj["spec"]
    obj["status"] = {}
    if spec.get("manualSelector"):
        return
    job_metadata, uid = obj["metadata"], obj["metadata"]["uid"]
    name = job_metadata.get("name") or ""
    template = spec["template"] = dict(spec.get("template") or {})
    metadata = template["metadata"] = dict(template.get("metadata") or {})
    template_labels = metadata.get("labels")
    generated_labels = {_LEGACY_NAME: name, _NAME: name, _LEGACY_UID: uid, _UID: uid}
    metadata["labels"] = {**generated_labels, **(template_labels or {})}
    if not job_metadata.get("labels") or job_metadata["labels"] is template_labels:
        # A Job without labels gets its template's labels, including the generated ones (see
        # `defaults.workloads.job`).
        job_metadata["labels"] = dict(metadata["labels"])
    selector = spec.get("selector") or {}
    spec["selector"] = {**selector, "matchLabels": {_UID: uid, **(selector.get("matchLabels") or {})}}


def prepare_job_update(context: RequestContext, new: Object, old: Object) -> None:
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


def _set_template_generation(obj: Object, generation: int) -> None:
    metadata = obj["metadata"]
    metadata["annotations"] = {**(metadata.get("annotations") or {}), TEMPLATE_GENERATION: str(generation)}


def prepare_daemon_set_create(context: RequestContext, obj: Object) -> None:
    _set_template_generation(obj, max(1, _template_generation(obj)))


def prepare_daemon_set_update(context: RequestContext, new: Object, old: Object) -> None:
    """Increments the template generation annotation when the pod template changes."""
    _template_generation(new)  # Checks that it is a number.
    generation = _template_generation(old)
    if (new.get("spec") or {}).get("template") != (old.get("spec") or {}).get("template"):
        # A DaemonSet from an earlier release has no annotation yet.
        _set_template_generation(new, max(1, generation) + 1)
    elif generation:
        _set_template_generation(new, generation)


def job_selectable_fields(obj: Object) -> dict[str, str]:
    return {"status.successful": str((obj.get("status") or {}).get("succeeded") or 0)}


def _deployment_generation_fields(obj: Object) -> object:
    """Returns what increments a Deployment's generation: its spec and its annotations."""
    return obj.get("spec"), obj["metadata"].get("annotations") or {}


STRATEGIES = {
    ("apps", "deployments"): Strategy(
        default=defaults.default_deployment,
        validate=validation.validate_deployment,
        validate_update=validation.validate_deployment_update,
        validate_status=validation.validate_deployment_status_update,
        generation=True,
        generation_of=_deployment_generation_fields,
        status_keeps=("labels",),
    ),
    ("apps", "replicasets"): Strategy(
        default=defaults.default_replica_set,
        prepare_create=(_initial_status_hook(replicas=0),),
        validate=validation.validate_replica_set,
        validate_update=validation.validate_replica_set_update,
        validate_status=validation.validate_replica_set_status_update,
        generation=True,
        fields=lambda obj: {"status.replicas": str((obj.get("status") or {}).get("replicas") or 0)},
        field_names=frozenset(("status.replicas",)),
    ),
    ("apps", "daemonsets"): Strategy(
        default=defaults.default_daemon_set,
        prepare_create=(
            _initial_status_hook(
                currentNumberScheduled=0, desiredNumberScheduled=0, numberMisscheduled=0, numberReady=0
            ),
            prepare_daemon_set_create,
        ),
        prepare_update=(prepare_daemon_set_update,),
        validate=validation.validate_daemon_set,
        validate_update=validation.validate_daemon_set_update,
        validate_status=validation.validate_daemon_set_status_update,
        generation=True,
    ),
    ("apps", "statefulsets"): Strategy(
        default=defaults.default_stateful_set,
        prepare_create=(_initial_status_hook(availableReplicas=0, replicas=0),),
        validate=validation.validate_stateful_set,
        validate_update=validation.validate_stateful_set_update,
        validate_status=validation.validate_stateful_set_status_update,
        check_name=validation_names.name_is_dns_label,
        generation=True,
    ),
    ("apps", "controllerrevisions"): Strategy(
        validate=validation.validate_controller_revision,
        validate_update=validation.validate_controller_revision_update,
    ),
    ("batch", "jobs"): Strategy(
        default=defaults.default_job,
        prepare_create=(prepare_job_create,),
        prepare_update=(prepare_job_update,),
        validate=batch.validate_job,
        validate_update=batch.validate_job_update,
        validate_status=batch.validate_job_status_update,
        generation=True,
        policy="Orphan",
        orphan_warning=(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to "
            "remove them or set propagationPolicy=Orphan to suppress this warning"
        ),
        fields=job_selectable_fields,
        field_names=frozenset(("status.successful",)),
        field_error='field label "{}" not supported for Job',
    ),
    ("batch", "cronjobs"): Strategy(
        default=defaults.default_cron_job,
        validate=batch.validate_cron_job,
        validate_update=batch.validate_cron_job_update,
        generation=True,
    ),
    ("autoscaling", "horizontalpodautoscalers"): Strategy(
        default=defaults.default_autoscaler_v2,
        prepare_create=(_initial_status_hook(currentMetrics=None, desiredReplicas=0),),
        validate=autoscaling.validate_hpa,
        validate_update=autoscaling.validate_hpa_update,
        generation=True,
    ),
    ("policy", "poddisruptionbudgets"): Strategy(
        prepare_create=(
            _initial_status_hook(currentHealthy=0, desiredHealthy=0, disruptionsAllowed=0, expectedPods=0),
        ),
        validate=policy.validate_pdb,
        validate_update=lambda new, old: policy.validate_pdb(new),
        generation=True,
        unconditional_update=False,
    ),
}
