"""Keeps an installed API server from starting a new cluster when its datastore has been lost.

Kubelets would stop all pods. The record that the datastore had data lives outside the datastore's directory,
which may be a disk that is not mounted. The installer reads these files, and `up --start-empty` deletes them.
"""

import asyncio
import logging
import os
from pathlib import Path
from typing import Final

from control_plane.apiserver.storage.interface import Backend
from control_plane.component_base.flags import UsageError
from control_plane.lib import clock as clocks
from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)

#: Names the directory of the record. Unlike a flag, it is ignored by upstream's binary and earlier releases.
DIRECTORY_VARIABLE: Final = "KUBEFORGE_DATASTORE_RECORD"
#: Every cluster gets this object first, and it cannot be deleted.
_FIRST_KEY: Final = "/registry/namespaces/kube-system"
_POLL_SECONDS: Final = 0.5


class LossGuard:
    """Does nothing unless ``DIRECTORY_VARIABLE`` is set."""

    def __init__(self, backend: Backend, clock: clocks.Clock) -> None:
        self._backend, self._clock = backend, clock
        directory = os.environ.get(DIRECTORY_VARIABLE)
        self.is_enabled = bool(directory)
        self._had_data, self._found_empty = Path(directory or "", "had-data"), Path(directory or "", "empty")

    async def _has_data(self) -> bool:
        return (await self._backend.get(_FIRST_KEY))[0] is not None

    async def check(self) -> None:
        """Raises: UsageError if the datastore is empty although it had data; BackendUnavailable."""
        if not self.is_enabled or not os.path.exists(self._had_data):
            return
        if await self._has_data():
            self._found_empty.unlink(missing_ok=True)
            return
        await _create(self._found_empty)
        raise UsageError(
            "the datastore is empty, although this cluster had data. If a disk is not mounted, mount it. "
            "Otherwise run `kubeforge restore FILE`, or `kubeforge up --start-empty` for a cluster without "
            "its objects"
        )

    async def record(self) -> None:
        """Records that the datastore has data as soon as it does, and then waits to be cancelled."""
        while not os.path.exists(self._had_data) and not await self._has_data():
            await self._clock.sleep(_POLL_SECONDS)
        if not os.path.exists(self._had_data):
            await _create(self._had_data)
        await asyncio.Event().wait()


async def _create(path: Path) -> None:
    try:
        await asyncio.to_thread(atomic_write.write, path, b"")
    except OSError as error:
        log.warning("cannot record the state of the datastore: %s", error)
