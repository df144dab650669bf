"""The ``approval`` subresource of CertificateSigningRequests.

Source: kubernetes/kubernetes pkg/registry/certificates/certificates.
"""

from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.registry.strategies.certificates import fill_condition_times
from control_plane.apiserver.registry.validation import certificates
from control_plane.apiserver.request import RequestContext


class ApprovalRegistry(GenericRegistry):
    """Serves a CSR's ``approval`` subresource, which sets the Approved and Denied conditions."""

    def __init__(self, main: GenericRegistry) -> None:
        super().__init__(main.resource, main.strategy, main.store, main.clock)
        self.verbs = frozenset(("get", "update", "patch"))

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        new["spec"] = old.get("spec") or {}
        old_status = old.get("status") or {}
        status = {
            **old_status,
            "conditions": [dict(item) for item in (new.get("status") or {}).get("conditions") or ()],
        }
        fill_condition_times(status, old_status)
        if not status["conditions"]:
            del status["conditions"]
        new["status"] = status

    def _validate_update(self, new: Object, old: Object) -> list[FieldError]:
        conditions = certificates.validate_csr_status_update(new, old, approval=True)
        return self._validate_metadata_update(new, old) + conditions
