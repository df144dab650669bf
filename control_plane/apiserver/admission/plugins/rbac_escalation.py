"""Admission steps that always run and cannot be disabled by a flag.

Source: kubernetes/pkg/registry/rbac/*/policybased (escalation).
"""

from control_plane.api import errors
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import escalation
from control_plane.apiserver.storage.interface import Store


class RBACEscalation(plugin.Plugin):
    """Rejects roles and bindings that grant permissions which the requesting user lacks."""

    name = "RBACEscalation"
    validates = {
        plugin.Target(escalation.GROUP, resource): plugin.WRITE
        for resource in (*escalation.ROLES, *escalation.BINDINGS)
    }

    def __init__(self, check: escalation.EscalationCheck, store: Store | None = None) -> None:
        self._store = store
        self._escalation_check = check

    async def validate(self, attributes: AdmissionAttributes) -> None:
        try:
            await self._check(attributes)
        except errors.StatusError:
            if self._store is None:
                raise
            # An installer may have just created the role, or its own binding, through another API server.
            await self._store.wait_until_fresh()
            await self._check(attributes)

    async def _check(self, attributes: AdmissionAttributes) -> None:
        assert attributes.object is not None
        await self._escalation_check.check(
            attributes.context.user,
            attributes.resource,
            attributes.namespace,
            attributes.object,
            attributes.old_object,
            name_in_path=attributes.context.info.name,
        )
