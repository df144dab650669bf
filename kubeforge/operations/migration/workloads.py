"""Records which workloads have yet to recover from an eviction, and which a migration has given up."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Callable, Iterable, Mapping

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.stages.builtin_objects.eviction import CONTROLLERS as CONTROLLERS
from kubeforge.stages.builtin_objects.eviction import Workload as Workload
from kubeforge.stages.builtin_objects.eviction import desired_pods as desired_pods
from kubeforge.stages.builtin_objects.eviction import pods_wanted_by as pods_wanted_by
from kubeforge.stages.builtin_objects.eviction import workload_of as workload_of

RECORD_NAMESPACE, RECORD_NAME = "kube-system", "kubeforge-evictions"
DOWNTIME_FLAG = "--allow-downtime"


class Wait(enum.Enum):
    """What a migration waits for before it replaces a workload's next pod."""

    RECOVERY = "has not recovered"
    EVICTION = "does not allow evictions"
    TERMINATION = "has a pod that does not terminate"


class Downtime:
    """The administrator's consent that workloads may go down, and the waits that a run has given up.

    `doomed` has the UIDs of the workloads that are known not to recover.
    """

    def __init__(self, warn: Callable[[str], None], doomed: Iterable[str] = ()) -> None:
        self._given_up = {(uid, Wait.RECOVERY) for uid in doomed}
        self._warn = warn

    def has_given_up(self, workload: Workload, wait: Wait) -> bool:
        return (workload.uid, wait) in self._given_up

    def give_up(self, workload: Workload, wait: Wait) -> None:
        if not self.has_given_up(workload, wait):
            self._warn(f"warning: {workload} {wait.value}; continuing because of {DOWNTIME_FLAG}")
        self._given_up.add((workload.uid, wait))


async def read_losses(api: rest.Client) -> dict[Workload, int]:
    """Return the workloads that have lost a pod, with their number of ready pods before that.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    try:
        record: Object = await api.get(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return {}
        raise
    with contextlib.suppress(msgspec.DecodeError):
        text = (record.get("data") or {}).get("workloads", "")
        return dict(msgspec.json.decode(text, type=list[tuple[Workload, int]]))
    return {}


async def write_losses(api: rest.Client, losses: Mapping[Workload, int]) -> None:
    """Replace the record, or delete it if there are no losses.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    record = {
        "metadata": {"name": RECORD_NAME, "namespace": RECORD_NAMESPACE},
        "data": {"workloads": msgspec.json.encode(sorted(losses.items())).decode()},
    }
    try:
        if losses:
            await api.update(resources.CONFIG_MAPS, record)
        else:
            await api.delete(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        if losses:
            await api.create(resources.CONFIG_MAPS, record)
