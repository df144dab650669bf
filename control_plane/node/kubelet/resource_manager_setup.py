"""Selects the CPU and memory placement. The resource managers are imported only if a policy is set."""

import os
from collections.abc import Callable, Collection, Mapping
from typing import Final

from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.devices.default_placement import Placement
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.options import Options
from control_plane.node.kubelet.runtime import pleg
lazy from control_plane.node.kubelet.managers import checkpoint, errors, placement

_STATE_FILES: Final = (("cpu_manager_state", "CPU", "none"), ("memory_manager_state", "memory", "None"))
"""Each checkpoint's file name, manager and default policy name."""


def build_placement(
    options: Options,
    devices: DeviceManager,
    runtime: client.RuntimeClient,
    status: pleg.RuntimeCache,
    clock: Clock,
    active_uids: Callable[[], Collection[str] | None],
    reserved: Mapping[str, str],
) -> Placement:
    """Builds the placement for the configured policies.

    ``active_uids`` returns the UIDs of the active pods, or None until they are known. ``reserved`` is
    unavailable to pods.

    Raises: UsageError.
    """
    config = options.config
    policies = config.cpu_manager_policy, config.memory_manager_policy, config.topology_manager_policy
    if {policy.lower() for policy in policies} == {"none"}:
        _check_stale_checkpoints(options.root_dir)
        return Placement(devices)
    return placement.ManagedPlacement(options, devices, runtime, status, clock, active_uids, reserved)


def _check_stale_checkpoints(root_dir: str) -> None:
    """Rejects checkpoints of a previous policy, whose containers may still be pinned.

    Raises: UsageError.
    """
    for name, manager_name, policy in _STATE_FILES:
        path = os.path.join(root_dir, name)
        if os.path.exists(path):
            try:
                checkpoint.check_checkpoint_policy(path, manager_name, policy)
            except errors.StateMismatch as error:
                raise UsageError(f"start {manager_name.lower()} manager error: {error}") from error
