"""Checks a release's records before Helm acts on them with the administrator's permissions.

Users of the release's namespace can edit its records. Helm deletes the objects that a record lists, and an
uninstall creates those of its hooks. Beyond what such users could do themselves, both need evidence that they
cannot forge: Helm's annotations on the live object, and the checksums of hooks in our own record.
A release without such checksums is upgraded once, which records them. An upgrade ignores objects with
`helm.sh/resource-policy: keep`.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import SECRETS, GroupVersionResource
from control_plane.client import rest
from kubeforge import api_lists, errors, helm_records
from kubeforge.addons import applied_records, kinds, objects, release_secrets, server_side_apply

_ADMINISTRATORS_KINDS = ("Role", "RoleBinding", "ResourceQuota", "LimitRange")
"""Namespaced kinds that limit a namespace's users, and that the role `edit` cannot write."""
_UNINSTALL_EVENTS = {"pre-delete", "post-delete"}


class UntrustedRelease(errors.VerifyError):
    """Helm must not run for this release. Other add-ons are not affected."""


class Located(NamedTuple):
    """One of a release's manifests, and where the API serves its object."""

    resource: GroupVersionResource
    key: objects.Key
    manifest: Object


def is_kept(obj: Object) -> bool:
    """Return whether an object asks Helm never to delete it."""
    return meta.annotations_of(obj).get("helm.sh/resource-policy") == "keep"


def uninstall_hooks(record: helm_records.Record) -> dict[str, helm_records.Hook]:
    """Return the hooks that an uninstall runs, by checksum."""
    return {objects.digest(hook): hook for hook in record.hooks or () if _UNINSTALL_EVENTS & set(hook.events)}


async def locate(
    discovery: kinds.DiscoveryCache, manifests: Iterable[Object], namespace: str
) -> list[Located]:
    """Return the resource and key of each object whose kind is served."""
    located = []
    for obj in manifests:
        if resource := await discovery.resource_ignoring_case(obj):
            located.append(Located(resource, _key(resource, obj, namespace), obj))
    return located


def _key(resource: GroupVersionResource, obj: Object, namespace: str) -> objects.Key:
    location = (obj["metadata"].get("namespace") or namespace) if resource.namespaced else ""
    return objects.Key(resource.group, resource.kind, location, obj["metadata"].get("name") or "")


def _needs_evidence(key: objects.Key, namespace: str) -> bool:
    return key.namespace != namespace or key.kind in _ADMINISTRATORS_KINDS


async def protected_objects(discovery: kinds.DiscoveryCache, record: helm_records.Record) -> dict[str, str]:
    """Return the names of the objects that need evidence to be applied, by checksum. Raises: Malformed."""
    found = {}
    for obj in helm_records.parse_objects(record.manifest):
        resource = await discovery.resource_ignoring_case(obj)
        key = _key(resource, obj, record.namespace) if resource else None
        if key is None or _needs_evidence(key, record.namespace):
            found[objects.digest(obj)] = str(key or obj["kind"])
    return found


async def unverified_hook(
    discovery: kinds.DiscoveryCache, release: release_secrets.Release, record: applied_records.AppliedRecord
) -> str:
    """Return an object of an uninstall hook that needs evidence and has none. Raises: Malformed."""
    namespace = record.namespace or "default"
    hooks = uninstall_hooks(release.record)
    texts = [hook.manifest for checksum, hook in hooks.items() if checksum not in record.uninstall_hooks]
    for obj in helm_records.parse_objects(*texts):
        resource = await discovery.resource_ignoring_case(obj)
        if resource is None:
            return str(obj["kind"])
        if _needs_evidence(key := _key(resource, obj, namespace), namespace):
            return str(key)
    return ""


async def check(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    record: applied_records.AppliedRecord,
    *,
    uninstalls: bool = False,
    rendered: Collection[objects.Key] = (),
) -> int:
    """Check the records of the release that `record` describes, and return the highest revision, or 0.

    `rendered` are the chart's current objects.

    Raises: UntrustedRelease.
    """
    name, namespace = record.name, record.namespace or "default"
    newest: dict[bool, release_secrets.Release] = {}  # of all revisions, and of the deployed ones
    selector = f"owner=helm,name={name}"
    try:
        async for secret in api_lists.each(api, SECRETS, namespace, limit=20, label_selector=selector):
            # Helm ignores a Secret without a record, but may understand one that we cannot read.
            if (secret.get("data") or {}).get("release"):
                release = release_secrets.read(secret)
                for is_deployed in {False, release.status == "deployed"}:
                    if newest.setdefault(is_deployed, release).revision < release.revision:
                        newest[is_deployed] = release
        for release in {release.revision: release for release in newest.values()}.values():
            secret = release.secret
            if key := await _foreign_object(api, discovery, release, rendered, uninstalls=uninstalls):
                raise _untrusted(record, secret, f"it lists {key}, which this release may not delete")
            if uninstalls and (hook := await unverified_hook(discovery, release, record)):
                reason = f"its uninstall hooks create {hook}, and KubeForge has no checksum of them"
                raise _untrusted(record, secret, reason)
    except helm_records.Malformed as error:
        raise _untrusted(record, secret, str(error)) from error
    return newest[False].revision if newest else 0


async def _foreign_object(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    release: release_secrets.Release,
    rendered: Collection[objects.Key],
    *,
    uninstalls: bool,
) -> objects.Key | None:
    name, namespace = release.record.name, release.record.namespace
    for resource, key, obj in await locate(discovery, release.manifests, namespace):
        if not _needs_evidence(key, namespace) or key in rendered or (uninstalls and is_kept(obj)):
            continue
        if live := await server_side_apply.get_live_object(api, resource, key):
            annotations = meta.annotations_of(live)
            owner = tuple(annotations.get(f"meta.helm.sh/release-{part}") for part in ("name", "namespace"))
            # An uninstall reads the policy from the record, and an upgrade from the live object.
            if is_kept(live) and not uninstalls:
                continue
            if owner != (name, namespace) or is_kept(live):
                return key
    return None


def _untrusted(record: applied_records.AppliedRecord, secret: Object, reason: str) -> UntrustedRelease:
    return UntrustedRelease(
        f"add-on {record.name} is skipped, because Secret {meta.key_of(secret)} may have been "
        f"edited: {reason}",
        hint=(
            f"check it with: helm get all {record.name} -n {meta.namespace_of(secret)}; if it is right, run "
            "Helm yourself, and otherwise delete that Secret; then: kubeforge up"
        ),
    )
