"""Records the date since which the use of legacy service account tokens has been tracked.

The token cleaner needs it, because a missing last-used label says nothing about earlier use.

Source: kubernetes/pkg/controlplane/controller/legacytokentracking/controller.go, KEP-2800.
"""

import logging
from datetime import date

from control_plane.api import errors, legacy_tokens
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

NAMESPACE = "kube-system"
NAME = legacy_tokens.TRACKING_CONFIG_MAP
_KEY = "since"
_INTERVAL = 60.0


class LegacyTokenTracking:
    """Maintains the tracking ConfigMap in kube-system."""

    def __init__(self, write: writer.Writer, clock: Clock) -> None:
        self._writer = write
        self._clock = clock

    async def ensure_config_map(self) -> None:
        """Creates the ConfigMap, and resets an invalid or future date that would delay the cleanup."""
        today = self._clock.now().date()
        desired_config_map: Object = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": NAME, "namespace": NAMESPACE},
            "data": {_KEY: str(today)},
        }

        def reset_invalid_start_date(existing_config_map: Object) -> Object | None:
            data = existing_config_map.get("data") or {}
            try:
                if date.fromisoformat(data.get(_KEY) or "") <= today:
                    return None
            except ValueError:
                log.warning("%s/%s does not record when token tracking started", NAMESPACE, NAME)
            return {**existing_config_map, "data": {**data, _KEY: str(today)}}

        await self._writer.create_or_update(writer.CONFIG_MAPS, desired_config_map, reset_invalid_start_date)

    async def run(self) -> None:
        """Reconciles the ConfigMap periodically until cancelled."""
        while True:
            await self._clock.sleep(_INTERVAL)
            try:
                await self.ensure_config_map()
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to reconcile %s/%s: %s", NAMESPACE, NAME, error)
