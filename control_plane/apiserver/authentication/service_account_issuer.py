"""Issues service account tokens and publishes the OIDC discovery documents that verify them.

Source: kubernetes/pkg/registry/core/serviceaccount/storage/token.go,
pkg/serviceaccount/{claims.go,openidmetadata.go}.
"""

import time
import uuid
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from typing import Any

import msgspec

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.authentication import service_account, service_account_keys
from control_plane.apiserver.storage.interface import Entry, Store

DEFAULT_EXPIRATION = 3600
MIN_EXPIRATION = 600
MAX_EXPIRATION = 1 << 32
#: Kubelets ask for exactly this many seconds for tokens of clients that may not reload them.
WARN_ONLY_EXPIRATION = 3607
EXTENDED_EXPIRATION = 365 * 24 * 3600
_BOUND_KINDS = {"Pod": "pods", "Node": "minions", "Secret": "secrets"}


class TokenIssuer:
    """Signs bound service account tokens for the TokenRequest API."""

    def __init__(
        self,
        issuer: str,
        signing_key: service_account_keys.SigningKey,
        store: Store,
        *,
        api_audiences: tuple[str, ...],
        max_expiration: int = 0,
        extend_expiration: bool = True,
        now: Callable[[], float] = time.time,
    ) -> None:
        """Configures token lifetimes. ``max_expiration`` is in seconds, and 0 means unlimited.

        ``extend_expiration`` extends the tokens that kubelets request for pods to a year. Using one after the
        requested time is noted in the audit log.
        """
        self._issuer = issuer
        self._signing_key = signing_key
        self._store = store
        self._api_audiences = api_audiences
        self._max_expiration_seconds = max_expiration
        self._extend_expiration = extend_expiration
        self._now = now

    async def request(
        self,
        namespace: str,
        name: str,
        token_request: Object,
        admit: Callable[[Object], Awaitable[None]] | None = None,
    ) -> tuple[Object, list[str]]:
        """Handles a TokenRequest, and returns it with its status and any warnings.

        ``admit`` runs validating admission on the request, once its defaults are filled in.

        Raises: StatusError for an invalid field, or a missing or replaced service account or bound object.
        """
        entry = await self._lookup("serviceaccounts", namespace, name, meta.uid_of(token_request))
        if entry is None:
            raise errors.not_found("serviceaccounts", name)
        account = entry.decode()
        self._check_metadata(token_request, namespace, name)
        uid = meta.uid_of(token_request)
        if uid and uid != meta.uid_of(account):
            detail = f"the UID in the token request ({uid}) does not match the UID of the service account"
            raise errors.conflict(
                "TokenRequest", name, f"{detail} ({meta.uid_of(account)})", "authentication.k8s.io"
            )
        spec = dict(token_request.get("spec") or {})
        spec["audiences"] = list(spec.get("audiences") or self._api_audiences)
        seconds = spec.get("expirationSeconds")
        seconds = spec["expirationSeconds"] = DEFAULT_EXPIRATION if seconds is None else int(seconds)
        self._check_attestations(spec)
        self._check_expiration(seconds)
        metadata = {
            **(token_request.get("metadata") or {}),
            "name": name,
            "namespace": namespace,
            "uid": meta.uid_of(account),
            "creationTimestamp": meta.format_time(datetime.fromtimestamp(self._now(), UTC)),
        }
        completed_request = {
            "kind": "TokenRequest",
            "apiVersion": "authentication.k8s.io/v1",
            "metadata": metadata,
            "spec": spec,
            "status": {"token": "", "expirationTimestamp": None},
        }
        if admit is not None:
            await admit(completed_request)
        warnings = []
        if 0 < self._max_expiration_seconds < seconds:
            warnings.append(
                f"requested expiration of {seconds} seconds "
                f"shortened to {self._max_expiration_seconds} seconds"
            )
            seconds = self._max_expiration_seconds
        token, expires = await self.issue(
            namespace, account, tuple(spec["audiences"]), seconds, spec.get("boundObjectRef")
        )
        status = {"token": token, "expirationTimestamp": meta.format_time(expires)}
        return {
            **completed_request,
            "spec": {**spec, "expirationSeconds": seconds},
            "status": status,
        }, warnings

    async def issue(
        self,
        namespace: str,
        account: Object,
        audiences: tuple[str, ...],
        expiration_seconds: int,
        bound: Object | None,
    ) -> tuple[str, datetime]:
        """Returns a token and its reported expiry. ``bound`` is a BoundObjectReference."""
        now = self._now()
        expires = now + expiration_seconds
        private_claims: dict[str, Any] = {
            "namespace": namespace,
            "serviceaccount": _object_reference(account),
        }
        if bound is not None:
            private_claims.update(await self._bound_object_claims(namespace, account, bound))
        claimed_expiry = expires
        should_extend = self._extend_expiration and expiration_seconds == WARN_ONLY_EXPIRATION
        if should_extend and "pod" in private_claims and set(audiences) <= set(self._api_audiences):
            private_claims["warnafter"] = int(expires)
            claimed_expiry = now + EXTENDED_EXPIRATION
        claims = {
            "aud": list(audiences),
            "exp": int(claimed_expiry),
            "iat": int(now),
            "iss": self._issuer,
            "jti": str(uuid.uuid4()),
            "kubernetes.io": private_claims,
            "nbf": int(now),
            "sub": f"system:serviceaccount:{namespace}:{meta.name_of(account)}",
        }
        return self._signing_key.sign(claims), datetime.fromtimestamp(int(expires), UTC)

    async def _lookup(self, prefix: str, namespace: str, name: str, uid: str) -> Entry | None:
        """Reads an object. If it has another UID, the cache may not show yet that it was recreated."""
        entry = await service_account.lookup_object(self._store, prefix, namespace, name)
        if entry is not None and uid and uid != meta.uid_of(entry.decode()):
            return await self._store.get(prefix, namespace, name)
        return entry

    def _check_metadata(self, token_request: Object, namespace: str, name: str) -> None:
        key = meta.key_of(token_request)
        if key.name and key.name != name:
            raise errors.bad_request(
                f"the name of the object ({key.name}) does not match the name on the URL ({name})"
            )
        if key.namespace and key.namespace != namespace:
            raise errors.bad_request(
                "the namespace of the provided object does not match the namespace sent on the request"
            )

    def _check_attestations(self, spec: Object) -> None:
        if spec.get("attestations") and not _is_webhook_configuration(spec.get("boundObjectRef") or {}):
            problem = "attestations may only be specified with a webhook bound object reference"
            field_error = errors.field_invalid("spec.attestations", spec["attestations"], problem)
            raise errors.invalid("TokenRequest", "", [field_error], "authentication.k8s.io")

    def _check_expiration(self, seconds: int) -> None:
        problem = ""
        if seconds < MIN_EXPIRATION:
            problem = "may not specify a duration less than 10 minutes"
        elif seconds > MAX_EXPIRATION:
            problem = "may not specify a duration larger than 2^32 seconds"
        if problem:
            field_error = errors.field_invalid("spec.expirationSeconds", seconds, problem)
            raise errors.invalid("TokenRequest", "", [field_error], "authentication.k8s.io")

    async def _bound_object_claims(
        self, namespace: str, account: Object, bound_object_ref: Object
    ) -> dict[str, Any]:
        api_version, kind = bound_object_ref.get("apiVersion") or "", bound_object_ref.get("kind") or ""
        prefix = None if api_version.rpartition("/")[0] else _BOUND_KINDS.get(kind)
        if prefix is None:
            group_version = api_version if "/" in api_version else f"/{api_version}"
            message = f"cannot bind token to object of type {group_version}, Kind={kind}"
            if _is_webhook_configuration(bound_object_ref):
                message += " (feature gate APIServerWebhookAuthenticationToken is disabled)"
            raise errors.bad_request(message)
        name = str(bound_object_ref.get("name") or "")
        if not name:
            raise errors.bad_request("Name parameter required.")
        scope = "" if kind == "Node" else namespace
        entry = await self._lookup(prefix, scope, name, bound_object_ref.get("uid") or "")
        if entry is None:
            raise errors.not_found({"Pod": "pods", "Node": "nodes", "Secret": "secrets"}[kind], name)
        obj = entry.decode()
        spec = obj.get("spec") or {}
        if kind == "Pod" and spec.get("serviceAccountName") != meta.name_of(account):
            raise errors.bad_request(
                f'cannot bind token for serviceaccount "{meta.name_of(account)}" '
                "to pod running with different serviceaccount name."
            )
        if bound_object_ref.get("uid") and bound_object_ref["uid"] != meta.uid_of(obj):
            raise errors.conflict(
                kind,
                name,
                "the UID in the bound object reference "
                f"({bound_object_ref['uid']}) does not match the UID in record. "
                "The object might have been deleted and then recreated",
            )
        if kind != "Pod":
            return {kind.lower(): _object_reference(obj)}
        result = {"pod": _object_reference(obj)}
        if spec.get("nodeName"):
            node = await service_account.lookup_object(self._store, "minions", "", spec["nodeName"])
            result["node"] = {"name": spec["nodeName"]} if node is None else _object_reference(node.decode())
        return result


def _is_webhook_configuration(reference: Object) -> bool:
    kinds = ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration")
    return reference.get("apiVersion") == "admissionregistration.k8s.io/v1" and reference.get("kind") in kinds


def _object_reference(obj: Object) -> dict[str, str]:
    return {"name": meta.name_of(obj), "uid": meta.uid_of(obj)}


class IssuerDiscovery(msgspec.Struct, frozen=True):
    """The encoded OpenID configuration and JSON Web Key Set."""

    configuration: bytes
    jwks: bytes

    @classmethod
    def build(
        cls, issuer: str, jwks_uri: str, verification_keys: service_account_keys.VerificationKeys
    ) -> IssuerDiscovery:
        sorted_keys = sorted(verification_keys.all_keys, key=lambda key: key.key_id)
        configuration = {
            "issuer": issuer,
            "jwks_uri": jwks_uri,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": sorted({key.algorithm for key in sorted_keys}),
        }
        return cls(
            msgspec.json.encode(configuration),
            msgspec.json.encode({"keys": [key.jwk for key in sorted_keys]}),
        )
