"""Records which workloads have yet to recover from an eviction, and which a run has given up."""

import contextlib
import enum
from collections.abc import Callable, Collection, Iterable

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.workloads.controllers import Workload

RECORD_NAMESPACE, RECORD_NAME = "kube-system", "kubeforge-evictions"
DOWNTIME_FLAG = "--allow-downtime"
_LONGEST_ENTRY = 800
"""An owner reference can be of any length, and must not make the record too large to store."""


class Wait(enum.Enum):
    """What is waited for before a workload's next pod is evicted."""

    RECOVERY = "has not recovered"
    EVICTION = "does not allow evictions"
    TERMINATION = "has a pod that does not terminate"


class Downtime:
    """The administrator's consent that workloads may go down, and the waits that a run has given up.

    `doomed` has the UIDs of the workloads that are known not to recover. Unless the consent `is_forceful`,
    PDBs and terminating pods are still waited for, and so is a workload with only one ready pod at first.
    The `skipped` waits are given up from the start.
    """

    def __init__(
        self,
        warn: Callable[[str], None],
        doomed: Iterable[str] = (),
        *,
        is_forceful: bool = True,
        skipped: Collection[Wait] = (),
    ) -> None:
        self._given_up = {(uid, Wait.RECOVERY) for uid in doomed}
        self._warn, self.is_forceful, self._skipped = warn, is_forceful, skipped

    def has_given_up(self, workload: Workload, wait: Wait) -> bool:
        return wait in self._skipped or (workload.uid, wait) in self._given_up

    def give_up(self, workload: Workload, wait: Wait) -> bool:
        """Stop waiting, if the consent covers that. Return whether this changes anything."""
        if self.has_given_up(workload, wait) or not (self.is_forceful or wait is Wait.RECOVERY):
            return False
        self._warn(f"warning: {workload} {wait.value}; continuing because of {DOWNTIME_FLAG}")
        self._given_up.add((workload.uid, wait))
        return True


class Loss(msgspec.Struct, frozen=True, order=True, array_like=True):
    """A workload that had `ready` pods before an eviction. `node` is the one that was being vacated."""

    workload: Workload
    ready: int
    node: str = ""


async def read_losses(api: rest.Client) -> list[Loss]:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    try:
        record: Object = await api.get(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return []
        raise
    with contextlib.suppress(msgspec.DecodeError):
        return msgspec.json.decode((record.get("data") or {}).get("workloads", ""), type=list[Loss])
    return []


async def write_losses(api: rest.Client, losses: Iterable[Loss]) -> None:
    """Replace the record, or delete it if there are no losses.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    entries = sorted(loss for loss in losses if len(msgspec.json.encode(loss)) <= _LONGEST_ENTRY)
    record = {
        "metadata": {"name": RECORD_NAME, "namespace": RECORD_NAMESPACE},
        "data": {"workloads": msgspec.json.encode(entries).decode()},
    }
    try:
        if entries:
            await api.update(resources.CONFIG_MAPS, record)
        else:
            await api.delete(resources.CONFIG_MAPS, RECORD_NAME, RECORD_NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        if entries:
            await api.create(resources.CONFIG_MAPS, record)
