"""Returns a Helm release to its last deployed revision after a failed upgrade.

Helm applies that revision's record with the administrator's permissions, and the namespace's users may have
edited it. So its protected objects must be known to have come from the chart, and its hooks do not run.
"""

from collections.abc import Callable

import msgspec

from control_plane.client import rest
from kubeforge import errors
from kubeforge.addons import (
    applied_records,
    dry_run,
    helm_commands,
    kinds,
    release_data,
    release_guard,
    release_secrets,
    sources,
    waiting,
)
from kubeforge.waiting import now

_READY_SECONDS = 60.0


async def roll_back(
    api: rest.Client,
    discovery: kinds.DiscoveryCache,
    helm: helm_commands.Helm,
    addon: sources.Addon,
    earlier: applied_records.AppliedRecord,
    report: Callable[[str], None],
) -> list[str]:
    """Return what has happened, as lines for the error. `earlier` is the record from before the upgrade.

    The caller holds the release's lock, under which Helm has written the failed revision.
    """
    name, namespace = addon.name, addon.settings.namespace or "default"
    revisions = await release_secrets.list_revisions(api, name, namespace)
    if len(revisions) < 2:
        return []  # A first installation stays, so that it can be examined.
    failed, deployed = revisions
    if not addon.settings.chart.rollback:
        return ["The release was not rolled back, because chart.rollback is false."]
    command = f"helm rollback {name} {deployed.revision} -n {namespace}"
    known = {*earlier.protected_objects, *await release_guard.protected_objects(discovery, failed.record)}
    for checksum, title in (await release_guard.protected_objects(discovery, deployed.record)).items():
        if checksum not in known:
            return [
                f"The release was not rolled back, because KubeForge has no checksum of {title} in revision "
                f"{deployed.revision}. Check that revision with `helm get manifest`, and run: {command}"
            ]
    report(f"helm rollback to revision {deployed.revision}")
    added = await release_data.object_keys(discovery, [failed], namespace)
    added -= await release_data.object_keys(discovery, [deployed], namespace)
    kept = await release_data.protect(api, discovery, [failed], namespace, added)
    try:
        await helm.roll_back(name, namespace, deployed.revision)
    except helm_commands.HelmError as error:
        return [f"The rollback to revision {deployed.revision} failed too: {error}"]
    if earlier.revision == deployed.revision and not earlier.unfinished:
        await applied_records.write(api, msgspec.structs.replace(earlier, revision=failed.revision + 1))
    lines = [
        f"The release was rolled back to revision {deployed.revision}.",
        *(f"{removal.key} is kept: {removal.why}" for removal in kept),
    ]
    watched = await dry_run.objects_to_await(discovery, deployed, namespace) if addon.settings.wait else []
    seconds = min(_READY_SECONDS, addon.settings.timeout.total_seconds())
    try:
        await waiting.wait_until_ready(api, name, watched, now() + seconds, report)
    except errors.VerifyError as error:
        lines.append(f"After that, {error.message}")
    return lines
