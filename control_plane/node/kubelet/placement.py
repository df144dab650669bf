"""Chooses who gives containers their processors and memory: by default nobody does, and the managers that
would are not even loaded.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from typing import Final

from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.devices.placement import Placement
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import cache

_STATE_FILES: Final = (("cpu_manager_state", "CPU", "none"), ("memory_manager_state", "memory", "None"))
"""Each with whose it is, and that one's word for no policy."""


def of(
    options: Options,
    devices: DeviceManager,
    runtime: client.RuntimeClient,
    status: cache.RuntimeCache,
    clock: Clock,
    present: Callable[[], Collection[str] | None],
    reserved: Mapping[str, str],
) -> Placement:
    """``present``: the pods that hold resources, None while that is not known yet; ``reserved``: what pods
    cannot have of the machine. Raises: UsageError."""
    config = options.config
    policies = config.cpu_manager_policy, config.memory_manager_policy, config.topology_manager_policy
    if {policy.lower() for policy in policies} == {"none"}:
        _check_leftovers(options.root_dir)
        return Placement(devices)
    from control_plane.node.kubelet.managers import placement

    return placement.ManagedPlacement(options, devices, runtime, status, clock, present, reserved)


def _check_leftovers(root_dir: str) -> None:
    """Containers that ran under a policy are still where it has put them. Raises: UsageError."""
    for name, kind, policy in _STATE_FILES:
        path = os.path.join(root_dir, name)
        if os.path.exists(path):
            from control_plane.node.kubelet.managers import checkpoint, errors

            try:
                checkpoint.check_policy(path, kind, policy)
            except errors.StateMismatch as error:
                raise UsageError(f"start {kind.lower()} manager error: {error}") from error
