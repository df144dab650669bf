"""Keeps Helm from deleting the objects of a release that `pruning` would keep, such as PVCs.

Helm deletes what the release's records list, so these objects are taken out of the records first. They keep
Helm's annotations, with which a later release of the same name adopts them.
"""

from collections.abc import Collection, Sequence

from control_plane.client import rest
from kubeforge.addons import kinds, objects, pruning, release_guard, release_secrets


async def object_keys(
    discovery: kinds.DiscoveryCache, revisions: Sequence[release_secrets.Release], namespace: str
) -> set[objects.Key]:
    """Return the objects that the revisions list."""
    manifests = [obj for release in revisions for obj in release.manifests]
    return {item.key for item in await release_guard.locate(discovery, manifests, namespace)}


async def find_kept(
    api: rest.Client, discovery: kinds.DiscoveryCache, doomed_keys: Collection[objects.Key]
) -> list[pruning.Removal]:
    """Return those of the objects that Helm is about to delete which have to stay."""
    candidates = filter(pruning.may_be_kept, doomed_keys)
    removals = await pruning.plan_removals(api, discovery, candidates, doomed_keys, are_labeled=False)
    return [removal for removal in removals if removal.why]


async def protect(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    revisions: Sequence[release_secrets.Release],
    namespace: str,
    doomed_keys: Collection[objects.Key],
) -> list[pruning.Removal]:
    """Take the objects that have to stay out of the records, and return them."""
    kept = await find_kept(api, discovery, doomed_keys)
    kept_keys = {removal.key for removal in kept}
    for release in revisions if kept else ():
        located = await release_guard.locate(discovery, release.manifests, namespace)
        if dropped := {id(obj) for _, key, obj in located if key in kept_keys}:
            remaining = [obj for obj in release.manifests if id(obj) not in dropped]
            await release_secrets.replace_manifests(api, release, remaining)
    return kept
