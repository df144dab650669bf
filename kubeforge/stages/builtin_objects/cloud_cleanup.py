"""What the controllers of a cluster made in its cloud goes before the cluster: no stack knows of it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from control_plane.api import errors as api_errors
from control_plane.client import rest
from kubeforge import errors
from kubeforge.config import providers
from kubeforge.stages.builtin_objects import disk_cleanup, load_balancer_cleanup, stage
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
_FORCE = "kubeforge down --force skips them; {where}"


def where(provider: str, name: str) -> str:
    """Tell how people find by hand what a cluster made."""
    return providers.CLOUDS[provider].traces.format(name=name)


def release(
    state: states.ClusterState, progress: Progress, *, provider: str, name: str, force: bool = False
) -> dict[str, int] | None:
    """Delete load balancers of Services and disks of persistent volumes. Return the disks that stay because
    their volumes say so, with their gibibytes; None when, with `force`, anything may stay.

    Raises: errors.VerifyError: the cluster does not answer, or does not get rid of its disks.
    """
    if not state.super_kubeconfig.exists() or state.unborn.exists():
        return {}
    try:
        kept = asyncio.run(_release(state, progress))
    except (rest.Unavailable, api_errors.StatusError) as error:
        fault = errors.VerifyError(
            (
                f"the API of cluster {name} is unavailable ({stage.reason(error)}), and only the "
                "cluster knows its load balancers and disks, which cost money"
            ),
            hint=f"repair it with kubeforge up; {_FORCE.format(where=where(provider, name))}",
        )
    except errors.VerifyError as error:
        fault = error
    else:
        # Another run finds the API gone, and nothing left to ask it for.
        state.super_kubeconfig.unlink()
        return kept
    if not force:
        raise fault
    progress("", fault.message)
    return None


async def _release(state: states.ClusterState, progress: Progress) -> dict[str, int]:
    async with stage.client(state) as api:
        await load_balancer_cleanup.delete_all(api, progress)
        return await disk_cleanup.delete_all(api, progress)
