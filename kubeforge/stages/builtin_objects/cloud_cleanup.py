"""Deletes the cloud resources that a cluster's controllers created, which no Pulumi stack tracks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from control_plane.api import errors as api_errors
from control_plane.client import rest
from kubeforge import errors
from kubeforge.config import providers
from kubeforge.stages.builtin_objects import admin_client, disk_cleanup, load_balancer_cleanup
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
_FORCE_HINT = "kubeforge down --force skips them; {where}"


def manual_cleanup_hint(provider: str, name: str) -> str:
    """Explain how to find a cluster's cloud resources by hand."""
    return providers.CLOUDS[provider].traces.format(name=name)


def delete_cloud_resources(
    state: states.ClusterState, progress: Progress, *, provider: str, name: str, force: bool = False
) -> dict[str, int] | None:
    """Delete the load balancers of Services and the disks of PersistentVolumes.

    Returns the retained disks with their sizes in GiB, or None if `force` ignored a failure.

    Raises: errors.VerifyError if the cluster is unavailable or does not delete its disks.
    """
    if not state.super_admin_kubeconfig.exists() or state.uninitialized_marker.exists():
        return {}
    try:
        retained_resources = asyncio.run(_delete_cloud_resources(state, progress))
    except (rest.Unavailable, api_errors.StatusError) as error:
        failure = errors.VerifyError(
            (
                f"the API of cluster {name} is unavailable ({admin_client.failure_reason(error)}), "
                "and only the cluster knows its load balancers and disks, which cost money"
            ),
            hint=(
                "repair it with kubeforge up; "
                f"{_FORCE_HINT.format(where=manual_cleanup_hint(provider, name))}"
            ),
        )
    except errors.VerifyError as error:
        failure = error
    else:
        # A later run must not query the API, which will be gone and has nothing left to delete.
        state.super_admin_kubeconfig.unlink()
        return retained_resources
    if not force:
        raise failure
    progress("", failure.message)
    return None


async def _delete_cloud_resources(state: states.ClusterState, progress: Progress) -> dict[str, int]:
    async with admin_client.client(state) as api:
        await load_balancer_cleanup.delete_load_balancers(api, progress)
        return await disk_cleanup.delete_provisioned_disks(api, progress)
