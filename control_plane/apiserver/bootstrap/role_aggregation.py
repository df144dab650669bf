"""Fills aggregated ClusterRoles, such as admin, edit and view, from the roles that they select.

Any ClusterRole change reconciles all of them. Every API server does this and only writes differences.

Source: kubernetes/pkg/controller/clusterroleaggregation (a controller there).
"""

import asyncio
import logging

from control_plane.api import aggregated_roles, errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable, Event, Store
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

PREFIX = "clusterroles"
#: The delays in seconds for batching changes and for retrying a failure.
DEBOUNCE_SECONDS = 0.1
RETRY = 5.0
MAX_ROUNDS = 10


class Aggregation:
    """The ClusterRole aggregation controller."""

    def __init__(self, store: Store, write: writer.Writer, clock: Clock) -> None:
        self._store = store
        self._writer = write
        self._clock = clock
        self._roles_changed_event = asyncio.Event()

    def _on_cluster_role_event(self, event: Event) -> None:
        self._roles_changed_event.set()

    async def reconcile(self) -> None:
        """Aggregates repeatedly until nothing changes, because aggregated roles can include each other."""
        roles = [entry.decode() for entry in self._store.scan(PREFIX)]
        rules_by_role: dict[str, list[Object]] = {}
        # Roles that include each other in a cycle might never converge.
        for _ in range(MAX_ROUNDS):
            has_changed = False
            for index, role in enumerate(roles):
                if not role.get("aggregationRule"):
                    continue
                desired_rules = aggregated_roles.aggregate_rules(role, roles)
                roles[index] = aggregated_roles.with_rules(role, desired_rules)
                if roles[index] is not role:
                    rules_by_role[meta.name_of(role)] = desired_rules
                    has_changed = True
            if not has_changed:
                break
        for name, desired_rules in rules_by_role.items():
            await self._write_rules(name, desired_rules)

    async def _write_rules(self, name: str, desired_rules: list[Object]) -> None:
        def set_aggregated_rules(role: Object) -> Object:
            return aggregated_roles.with_rules(role, desired_rules) if role.get("aggregationRule") else role

        try:
            await self._writer.update(writer.RBAC["ClusterRole"], "", name, set_aggregated_rules)
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise

    async def run(self) -> None:
        unsubscribe = self._store.subscribe(PREFIX, self._on_cluster_role_event)
        try:
            while True:
                await self._roles_changed_event.wait()
                await self._clock.sleep(DEBOUNCE_SECONDS)
                self._roles_changed_event.clear()
                try:
                    await self.reconcile()
                except (errors.StatusError, BackendUnavailable) as error:
                    log.error("unable to aggregate cluster roles: %s", error)
                    self._roles_changed_event.set()
                    await self._clock.sleep(RETRY)
        finally:
            unsubscribe()
