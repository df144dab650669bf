"""Asks the API server, in a dry run, whether it would admit the replacement of a pod."""

import re
from collections.abc import Iterator, Sequence
from http import HTTPStatus

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta, quantity
from control_plane.api.meta import Object
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import api_session
from kubeforge.effects import requirements
from kubeforge.effects.snapshot import Snapshot
from kubeforge.workloads import webhooks

_PREFIX = re.compile(r'^pods? "[^"]*" is forbidden: ')
_OVER_QUOTA = re.compile(r"^exceeded quota: (\S+), requested: (\S+), used: (\S+), limited: (\S+)$")
_BUILT_IN_CHECK = re.compile(
    r"^(violates PodSecurity|\w+ quota|error looking up service account|pod rejected: R)"
)


class Verdict(msgspec.Struct, frozen=True):
    """Why a replacement is rejected, if it is. Unless that `is_certain`, the real one may be admitted."""

    reason: str = ""
    is_certain: bool = True
    spec: Object | None = None
    """The spec of an admitted replacement, with what admission has added."""


async def check(
    api: rest.Client,
    pod: Object,
    replacement: Object,
    next_spec: Object,
    quotas: Sequence[Object],
    *,
    is_copy: bool,
    resumes: bool,
) -> Verdict:
    """Check the replacement of `pod`, which frees its own share of the namespace's `quotas`.

    `next_spec` is the replacement's likely spec after admission. It `is_copy` if its controller is unknown.

    Raises: rest.Unavailable.
    """
    try:
        response = await api.raw(
            "POST",
            PODS.path(meta.namespace_of(pod)),
            params={"dryRun": "All"},
            body=msgspec.json.encode(replacement),
            content_type="application/json",
        )
    except api_errors.StatusError as error:
        message = _PREFIX.sub("", error.message)
        if exceeded := _OVER_QUOTA.match(message):
            # Quota is checked last, so everything else has passed.
            return Verdict(_quota_problem(pod, next_spec, exceeded, quotas))
        if "does not support dry run" in message or error.code == HTTPStatus.CONFLICT:
            return Verdict(message, is_certain=False)
        if api_session.is_temporary(error):
            return Verdict(message, is_certain="failed calling webhook" in message and not resumes)
        # An operator may build its pods differently, or be the only user that a policy allows.
        return Verdict(message, is_certain=not is_copy or bool(_BUILT_IN_CHECK.match(message)))
    return Verdict(spec=None if is_copy else msgspec.json.decode(response)["spec"])


def self_guarding_pods(cluster: Snapshot, ready_pods: Sequence[Object]) -> Iterator[tuple[str, str]]:
    """Yield the UID of each pod that alone serves a webhook which its replacement needs, and that webhook.

    A dry run cannot show this, because the pod still admits it.
    """
    for configuration in (item for kind in webhooks.CONFIGURATIONS for item in cluster.all(kind.kind)):
        for webhook in configuration.get("webhooks") or ():
            key = webhooks.service_of(webhook)
            service, namespace = cluster.get("Service", *key), cluster.get("Namespace", "", key.namespace)
            if not service or not namespace or not (selector := service["spec"].get("selector")):
                continue
            backends = [
                pod
                for pod in ready_pods
                if meta.namespace_of(pod) == key.namespace and selector.items() <= meta.labels_of(pod).items()
            ]
            if len(backends) == 1 and webhooks.must_admit(
                webhook, "CREATE", "pods", meta.labels_of(backends[0]), namespace
            ):
                yield meta.uid_of(backends[0]), webhook["name"]


def _quota_problem(pod: Object, next_spec: Object, exceeded: re.Match[str], quotas: Sequence[Object]) -> str:
    """Return the quota that stays exceeded without the old pod. The API server names only the first one."""
    requested, used, hard = (
        dict(item.split("=") for item in text.split(",")) for text in exceeded.groups()[1:]
    )
    candidates = [(exceeded[1], used, hard)] + [
        (meta.name_of(quota), quota["status"].get("used") or {}, quota["status"].get("hard") or {})
        for quota in quotas
        if quota.get("status") and not quota["spec"].get("scopes") and not quota["spec"].get("scopeSelector")
    ]
    for name, usage, limits in candidates:
        for resource in sorted(usage.keys() & limits.keys()):
            freed = requirements.amount_used(pod["spec"], resource)
            needed = requirements.amount_used(next_spec, resource)
            needed = quantity.parse(requested[resource]) if resource in requested else needed
            if needed and quantity.parse(usage[resource]) - freed + needed > quantity.parse(limits[resource]):
                return (
                    f"exceeded quota: {name}, even without the old pod: {resource} is limited to "
                    f"{limits[resource]}, and {usage[resource]} is used"
                )
    return ""
