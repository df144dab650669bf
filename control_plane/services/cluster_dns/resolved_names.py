"""Records a few external names that have resolved, which `kubeforge status` then looks up again.

A cluster whose pods have never resolved an external name has no record, and no name is looked up for it.
"""

import logging
import math
import re
from pathlib import Path

import dns.name

from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write

log = logging.getLogger(__name__)

FILE_NAME = "resolved-names"
_COUNT = 3
_RENEWAL_SECONDS = 24 * 3600
_HOST_NAME = re.compile(r"(?:[a-z0-9-]+\.)+[a-z0-9-]+")


class ResolvedNames:
    """Keeps the first names of each day in a file, which is therefore written only a few times a day."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._path, self._clock = directory / FILE_NAME, clock
        self._names: list[str] = []
        self._renew_at = -math.inf

    def add(self, question: bytes) -> None:
        """Notes the name of an encoded question that an upstream server has answered."""
        if (now := self._clock.monotonic()) >= self._renew_at:
            self._names, self._renew_at = [], now + _RENEWAL_SECONDS
        if len(self._names) >= _COUNT:
            return
        name = dns.name.from_wire(question, 0)[0].to_text(omit_final_dot=True).lower()
        if name in self._names or not _HOST_NAME.fullmatch(name):
            return
        self._names.append(name)
        try:
            atomic_write.write(self._path, "\n".join([*self._names, ""]).encode(), mode=0o600)
        except OSError as error:
            log.warning("cannot write %s: %s", self._path, error)
