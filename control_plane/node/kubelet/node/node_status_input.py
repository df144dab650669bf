"""The facts from which a Node's status is computed."""

from collections.abc import Mapping, Sequence
from datetime import datetime

import msgspec

from control_plane.api import v1
from control_plane.node.kubelet import machine as machines


class Image(msgspec.Struct, frozen=True):
    """A container image on the node, with its size in bytes."""

    names: tuple[str, ...]
    size: int


class NodeStatusInput(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs of the node status.

    ``devices`` holds capacity and allocatable by resource. ``strict_groups`` is whether the runtime supports
    ``supplementalGroupsPolicy``. ``ephemeral_storage`` is None without localStorageCapacityIsolation.
    """

    name: str
    addresses: tuple[str, ...]
    hostname: str
    machine: machines.Machine
    max_pods: int
    ephemeral_storage: int | None
    reserved: Mapping[str, str]
    runtime_version: str
    kubelet_version: str
    port: int
    images: Sequence[Image]
    pressure: Mapping[str, bool]
    ready_problems: Sequence[str]
    now: datetime
    old_conditions: Sequence[v1.NodeCondition]
    runtime_handlers: Sequence[v1.NodeRuntimeHandler] = ()
    strict_groups: bool = False
    external_cloud: bool = False
    provider_id: str = ""
    volumes_in_use: Sequence[str] = ()
    extended: Mapping[str, str] = {}
    devices: Mapping[str, tuple[int, int]] = {}
