"""Removes add-ons' broken or obsolete admission webhooks before the rest of `up` needs the API.

Add-ons are reconciled last, after the cluster has passed its checks. A broken webhook fails those checks, so
the run that should remove or fix it would never get there. The API server never sends changes of webhook
configurations to a webhook, so they can always be deleted.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object, annotations_of, labels_of, name_of
from control_plane.client import rest
from kubeforge import errors
from kubeforge.stages.addons import applied_records, objects, sources, stage
from kubeforge.stages.builtin_objects import admin_client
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
_FAILED = re.compile(r'failed calling webhook "([^"]+)"')
_RESPONSE = 5.0
_WEBHOOK = 35.0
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


def find(addons: Sequence[sources.Addon], state: states.ClusterState) -> tuple[Webhook, ...]:
    """Return the webhooks of changed or removed add-ons, or none if the API is unavailable."""

    async def work() -> tuple[Webhook, ...]:
        async with admin_client.client(state) as api, asyncio.timeout(_RESPONSE):
            return await _find(api, {addon.name: addon for addon in addons})

    if not state.super_kubeconfig.exists() or state.unborn.exists():
        return ()
    try:
        return asyncio.run(work())
    except (rest.Unavailable, api_errors.StatusError, TimeoutError, errors.StateError):
        return ()


async def _find(api: rest.Client, listed: Mapping[str, sources.Addon]) -> tuple[Webhook, ...]:
    noted = await applied_records.read(api)
    changed = [
        one for name, one in noted.items() if name not in listed or not one.settles(listed[name].digest)
    ]
    manifests = {(one.kind, one.name) for addon in listed.values() for one in addon.manifests}
    found = []
    for resource in _KINDS if changed else ():
        for obj in (await api.list(resource)).items:
            found += [
                Webhook(
                    addon=note.name,
                    resource=resource,
                    name=name_of(obj),
                    hooks=tuple(hook["name"] for hook in obj.get("webhooks") or ()),
                    wanted=note.name in listed if note.chart else (resource.kind, name_of(obj)) in manifests,
                )
                for note in changed
                if _belongs(resource, obj, note)
            ]
    return tuple(found)


def clear(found: Sequence[Webhook], state: states.ClusterState) -> list[str]:
    """Delete webhooks that are obsolete or cannot be called, and return a line for each.

    The add-on stage reinstalls those that are still wanted.

    Raises: errors.VerifyError.
    """

    async def work() -> list[str]:
        async with admin_client.client(state) as api:
            return await _clear(api, found)

    with stage.translate_api_errors():
        return asyncio.run(work())


async def _clear(api: rest.Client, found: Sequence[Webhook]) -> list[str]:
    lines = []
    for one in found:
        if not one.wanted:
            await api.delete(one.resource, one.name)
            lines.append(f"{one} is removed")
    # Only a webhook that cannot be called goes: one that denies a request is doing its job.
    left = [one for one in found if one.wanted and one.hooks]
    for resource, body in _PROBES.items():
        while left:
            hook = await _failing(api, resource, body)
            broken = next((one for one in left if hook in one.hooks), None)
            if broken is None:
                break
            await api.delete(broken.resource, broken.name)
            left.remove(broken)
            lines.append(f"warning: {broken} cannot be called, and is removed until the add-on is applied")
    return lines


def _belongs(
    resource: resources.GroupVersionResource, obj: Object, note: applied_records.AppliedRecord
) -> bool:
    if not note.chart:
        key = objects.Key(_GROUP, resource.kind, "", name_of(obj))
        return key in note.objects and labels_of(obj).get(objects.LABEL) == note.name
    marks = annotations_of(obj)
    release = marks.get("meta.helm.sh/release-name"), marks.get("meta.helm.sh/release-namespace")
    return (
        release == (note.name, note.namespace or "default") and marks.get("helm.sh/resource-policy") != "keep"
    )


async def _failing(api: rest.Client, resource: resources.GroupVersionResource, body: Object) -> str:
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
                timeout=_WEBHOOK,
            )
        except api_errors.StatusError as error:
            if found := _FAILED.search(error.message):
                return found[1]
    return ""
