"""``serviceaccounts/token``: a signed token for a service account.

Source: kubernetes/kubernetes pkg/registry/core/serviceaccount/storage/token.go.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

from control_plane.api import errors
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.authentication import service_account
from control_plane.apiserver.registry.interface import Reply, Validating
from control_plane.apiserver.registry.subresources.base import BaseRegistry
from control_plane.apiserver.request import RequestContext

#: The audit annotation that identifies the issued token.
ISSUED_CREDENTIAL_ID_ANNOTATION = "authentication.kubernetes.io/issued-credential-id"
TOKEN_REQUEST = GroupVersionKind("authentication.k8s.io", "v1", "TokenRequest")


class TokenIssuer(Protocol):
    """Implemented by ``service_account_issuer.TokenIssuer``."""

    async def request(
        self,
        namespace: str,
        name: str,
        token_request: Object,
        admit: Callable[[Object], Awaitable[None]] | None = None,
    ) -> tuple[Object, list[str]]:
        """The request with its status filled in, and warnings for the client."""


class TokenRegistry(BaseRegistry):
    """Handles TokenRequests for a service account."""

    verbs = frozenset(("create",))

    def __init__(self, issuer: TokenIssuer | None) -> None:
        super().__init__(TOKEN_REQUEST, "serviceaccounts/token")
        self._token_issuer = issuer

    def apply_defaults(self, obj: Object) -> None:
        spec = obj.get("spec")
        if spec is None:
            spec = obj["spec"] = {}
        if spec.get("expirationSeconds") is None:
            spec["expirationSeconds"] = 3600

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        if self._token_issuer is None:
            raise errors.generic_not_found()
        response, warnings = await self._token_issuer.request(
            namespace, name, obj, lambda token_request: validating(token_request, None)
        )
        context.warnings += warnings
        _, claims = service_account.peek_token(str(response["status"]["token"]))
        context.audit_annotations[ISSUED_CREDENTIAL_ID_ANNOTATION] = f"JTI={claims.get('jti', '')}"
        if context.dry_run:
            response["status"] = {**response["status"], "token": ""}
        return response
