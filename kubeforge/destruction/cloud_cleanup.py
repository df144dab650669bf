"""Deletes the cloud resources that a cluster's controllers created, which no Pulumi stack tracks."""

from collections.abc import Callable, Mapping

from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.config import providers
from kubeforge.destruction import disk_cleanup, load_balancer_cleanup
from kubeforge.objects import creation_block
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
SETTLE_SECONDS = 15.0
"""Seconds in which a controller would recreate a Service or a PVC, if the API server lets it."""
_RETRY_HINT = "the cloud's machines still run, so fix the cause and run kubeforge down again"
_FORCE_HINT = "kubeforge down --force skips them; {where}"


def manual_cleanup_hint(provider: str, name: str) -> str:
    """Explain how to find a cluster's cloud resources by hand."""
    return providers.CLOUDS[provider].traces.format(name=name)


def describe_remaining_disks(disks: Mapping[str, int]) -> str:
    """Name the disks that `delete_cloud_resources` returned, and say why they remain."""
    disks_by_reason: dict[str, list[str]] = {}
    for name, size in disks.items():
        reason = (
            "These disks were still being created, so delete them in the cloud's console if they exist"
            if name.startswith(disk_cleanup.UNFINISHED)
            else "These disks were kept because their reclaim policy is Retain"
        )
        description = f"{name.removeprefix(disk_cleanup.UNFINISHED)} ({size} GiB)"
        disks_by_reason.setdefault(reason, []).append(description)
    return ". ".join(f"{reason}: {', '.join(names)}" for reason, names in disks_by_reason.items())


def delete_cloud_resources(
    state: states.ClusterState, progress: Progress, *, provider: str, name: str, force: bool = False
) -> dict[str, int] | None:
    """Delete the load balancers of Services and the disks of PersistentVolumes.

    Returns the remaining disks with their sizes in GiB, or None if `force` ignored a failure.

    Raises: errors.VerifyError if the cluster is unavailable or does not delete them.
    """
    if not state.super_admin_kubeconfig.exists() or state.uninitialized_marker.exists():
        return {}
    try:
        retained_resources = api_session.run(
            state, lambda api: _delete_cloud_resources(api, progress, force=force)
        )
    except api_session.ApiError as error:
        failure = errors.VerifyError(
            (
                f"the API of cluster {name} is unavailable ({error.reason}), "
                "and only the cluster knows its load balancers and disks, which cost money"
            ),
            hint=(
                "repair it with kubeforge up; "
                f"{_FORCE_HINT.format(where=manual_cleanup_hint(provider, name))}"
            ),
        )
    except errors.VerifyError as error:
        force_hint = _FORCE_HINT.format(where=manual_cleanup_hint(provider, name))
        failure = errors.VerifyError(error.message, hint=f"{error.hint}; {_RETRY_HINT}; {force_hint}")
    else:
        # A later run must not query the API, which will be gone and has nothing left to delete.
        state.super_admin_kubeconfig.unlink()
        return retained_resources
    if not force:
        raise failure
    progress("", failure.message)
    return None


async def _delete_cloud_resources(
    api: rest.Client, progress: Progress, *, force: bool = False
) -> dict[str, int]:
    try:
        is_blocked = await creation_block.block_creation(api)
        retained_disks = await _delete_load_balancers_and_disks(api, progress, force=force)
        if not is_blocked:
            await _require_nothing_recreated(api, progress)
    except BaseException as error:
        # The policy stays only if the machines are deleted next, because controllers run until then.
        if not (force and isinstance(error, Exception)):
            await creation_block.allow_creation(api)
        raise
    return retained_disks


async def _delete_load_balancers_and_disks(
    api: rest.Client, progress: Progress, *, force: bool
) -> dict[str, int]:
    try:
        await load_balancer_cleanup.delete_load_balancers(api, progress)
    except errors.VerifyError:
        if force:  # The cluster is deleted anyway, so this is the last chance for its disks.
            await disk_cleanup.delete_provisioned_disks(api, progress)
        raise
    return await disk_cleanup.delete_provisioned_disks(api, progress)


async def _require_nothing_recreated(api: rest.Client, progress: Progress) -> None:
    progress("", "checking that no controller recreates a load balancer or a disk")
    await waiting.sleep(SETTLE_SECONDS)
    services = await load_balancer_cleanup.list_load_balancer_services(api)
    if services or await disk_cleanup.has_deletable_disks(api):
        raise errors.VerifyError(
            "a controller recreates load balancers or disks, and the API server does not enforce the "
            f"ValidatingAdmissionPolicy {creation_block.NAME}, which would prevent that",
            hint="turn that admission plugin on, or stop the controller; see: kubectl get service,pvc -A",
        )
