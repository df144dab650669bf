"""Removes add-ons' broken or obsolete admission webhooks before the rest of `up` needs the API.

Add-ons are reconciled last, after the cluster has passed its checks. A broken webhook fails those checks, so
the run that should remove or fix it would never get there. The API server never sends changes of webhook
configurations to a webhook, so they can always be deleted.
"""

import re
from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object, annotations_of, labels_of, name_of
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.addons import applied_records, objects, sources
from kubeforge.state import local as states

_GROUP = "admissionregistration.k8s.io"
_KINDS = (
    *(
        resources.GroupVersionResource(_GROUP, "v1", f"{kind.lower()}s", kind, False)
        for kind in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
    ),
    resources.MUTATING_ADMISSION_POLICY_BINDINGS,
    resources.VALIDATING_ADMISSION_POLICY_BINDINGS,
)
_PROBES: Mapping[resources.GroupVersionResource, Object] = {
    resources.NAMESPACES: {},
    resources.SECRETS: {},
    resources.CONFIG_MAPS: {},
    resources.SERVICE_ACCOUNTS: {},
    resources.SERVICES: {"spec": {"ports": [{"port": 80}]}},
    resources.PODS: {"spec": {"containers": [{"name": "probe", "image": "probe"}]}},
}
"""The kinds that `up` creates before it reaches the add-ons."""
_WEBHOOK_FAILURE_PATTERN = re.compile(r'failed calling webhook "([^"]+)"')
_API_TIMEOUT_SECONDS = 5.0
_WEBHOOK_TIMEOUT_SECONDS = 35.0
"""Seconds; a webhook's timeout is at most 30."""


class Webhook(msgspec.Struct, frozen=True, kw_only=True):
    """A webhook configuration, or admission policy binding, of an add-on that was changed or removed.

    `hooks` are the names of its webhooks; it is `wanted` if the inventory may still have it.
    """

    addon: str
    resource: resources.GroupVersionResource
    name: str
    hooks: tuple[str, ...]
    wanted: bool

    def __str__(self) -> str:
        return f"add-on {self.addon}: {self.resource.kind} {self.name}"


def find_stale_webhooks(addons: Sequence[sources.Addon], state: states.ClusterState) -> tuple[Webhook, ...]:
    """Return the webhooks of changed or removed add-ons, or none if the API is unavailable."""

    if not state.super_admin_kubeconfig.exists() or state.uninitialized_marker.exists():
        return ()
    try:
        return api_session.run(
            state,
            lambda api: _find_stale_webhooks(api, {addon.name: addon for addon in addons}),
            patience=api_session.Patience.BRIEF,
            timeout=_API_TIMEOUT_SECONDS,
        )
    except api_session.ApiError, errors.StateError:
        return ()


async def _find_stale_webhooks(
    api: rest.Client, configured_addons: Mapping[str, sources.Addon]
) -> tuple[Webhook, ...]:
    records = await applied_records.read(api)
    changed_records = [
        record
        for name, record in records.items()
        if name not in configured_addons or not record.is_fully_applied(configured_addons[name].digest)
    ]
    manifests = {
        (manifest.kind, manifest.name) for addon in configured_addons.values() for manifest in addon.manifests
    }
    webhooks = []
    for resource in _KINDS if changed_records else ():
        for obj in (await api.list(resource)).items:
            webhooks += [
                Webhook(
                    addon=record.name,
                    resource=resource,
                    name=name_of(obj),
                    hooks=tuple(hook["name"] for hook in obj.get("webhooks") or ()),
                    wanted=record.name in configured_addons
                    if record.chart
                    else (resource.kind, name_of(obj)) in manifests,
                )
                for record in changed_records
                if _belongs_to_addon(resource, obj, record)
            ]
    return tuple(webhooks)


def delete_broken_webhooks(webhooks: Sequence[Webhook], state: states.ClusterState) -> list[str]:
    """Delete webhooks that are obsolete or cannot be called, and return a line for each.

    The add-on stage reinstalls those that are still wanted.

    Raises: errors.VerifyError.
    """

    return api_session.run(state, lambda api: _delete_broken_webhooks(api, webhooks), doing="add-ons")


async def _delete_broken_webhooks(api: rest.Client, webhooks: Sequence[Webhook]) -> list[str]:
    lines = []
    for webhook in webhooks:
        if not webhook.wanted:
            await api.delete(webhook.resource, webhook.name)
            lines.append(f"{webhook} is removed")
    # Only a webhook that cannot be called goes: one that denies a request is doing its job.
    remaining_webhooks = [webhook for webhook in webhooks if webhook.wanted and webhook.hooks]
    for resource, body in _PROBES.items():
        while remaining_webhooks:
            hook = await _probe_failing_webhook(api, resource, body)
            broken_webhook = next((webhook for webhook in remaining_webhooks if hook in webhook.hooks), None)
            if broken_webhook is None:
                break
            await api.delete(broken_webhook.resource, broken_webhook.name)
            remaining_webhooks.remove(broken_webhook)
            lines.append(
                f"warning: {broken_webhook} cannot be called, and is removed until the add-on is applied"
            )
    return lines


def _belongs_to_addon(
    resource: resources.GroupVersionResource, obj: Object, record: applied_records.AppliedRecord
) -> bool:
    if not record.chart:
        key = objects.Key(_GROUP, resource.kind, "", name_of(obj))
        return key in record.objects and labels_of(obj).get(objects.LABEL) == record.name
    annotation_map = annotations_of(obj)
    release = (
        annotation_map.get("meta.helm.sh/release-name"),
        annotation_map.get("meta.helm.sh/release-namespace"),
    )
    return (
        release == (record.name, record.namespace or "default")
        and annotation_map.get("helm.sh/resource-policy") != "keep"
    )


async def _probe_failing_webhook(
    api: rest.Client, resource: resources.GroupVersionResource, body: Object
) -> str:
    """Return the webhook that cannot be called for a dry run of such an object, or ""."""
    obj = {"apiVersion": "v1", "kind": resource.kind, "metadata": {"name": "kubeforge-probe"}, **body}
    for namespace in ("default", applied_records.NAMESPACE) if resource.namespaced else ("",):
        try:
            await api.raw(
                "POST",
                resource.path(namespace),
                params={"dryRun": "All"},
                body=msgspec.json.encode(obj),
                content_type="application/json",
                timeout=_WEBHOOK_TIMEOUT_SECONDS,
            )
        except api_errors.StatusError as error:
            if match := _WEBHOOK_FAILURE_PATTERN.search(error.message):
                return match[1]
    return ""
