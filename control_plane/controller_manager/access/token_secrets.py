"""Populates ServiceAccount token Secrets and deletes them with their ServiceAccount.

These legacy tokens do not expire. Kubernetes no longer creates them automatically, but manifests can still
request one.

Source: k8s.io/kubernetes/pkg/controller/serviceaccount/tokens_controller.go, pkg/serviceaccount/legacy.go.
"""

import base64
import hashlib

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import ObjectKey, annotations_of, key_of, name_of, namespace_of, uid_of
from control_plane.api.resources import SECRETS, SERVICE_ACCOUNTS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.component_base.flags import UsageError, read_file
from control_plane.controller_manager.context import ControllerContext

SECRET_TYPE = "kubernetes.io/service-account-token"
NAME_ANNOTATION = "kubernetes.io/service-account.name"
UID_ANNOTATION = "kubernetes.io/service-account.uid"
_ISSUER = "kubernetes/serviceaccount"
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}


class Signer:
    """Signs legacy tokens with the cluster's service-account key."""

    def __init__(self, pem: bytes) -> None:
        """Loads the signing key.

        Raises: ValueError if it is not an RSA or ECDSA private key.
        """
        key = serialization.load_pem_private_key(pem, None)
        if isinstance(key, rsa.RSAPrivateKey):
            algorithm = "RS256"
        elif isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in _CURVES:
            algorithm = _CURVES[key.curve.name]
        else:
            raise ValueError("neither an RSA nor an ECDSA key")
        self._signing_key = jwt.Key.load(key, algorithm)
        public_der = key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self._key_id = base64.urlsafe_b64encode(hashlib.sha256(public_der).digest()).rstrip(b"=").decode()

    def sign(self, account: v1.ServiceAccount, secret: v1.Secret) -> str:
        prefix = "kubernetes.io/serviceaccount/"
        claims = {
            "iss": _ISSUER,
            f"{prefix}namespace": namespace_of(secret),
            f"{prefix}secret.name": name_of(secret),
            f"{prefix}service-account.name": name_of(account),
            f"{prefix}service-account.uid": uid_of(account),
            "sub": f"system:serviceaccount:{namespace_of(account)}:{name_of(account)}",
        }
        return jwt.encode(claims, self._signing_key, headers={"typ": "", "kid": self._key_id})


def belongs_to_account(secret: v1.Secret, account: v1.ServiceAccount | None) -> bool:
    """Returns whether the ServiceAccount exists and matches the Secret's UID annotation, if set."""
    uid = annotations_of(secret).get(UID_ANNOTATION)
    return account is not None and (not uid or uid == uid_of(account))


def populate_token_secret(
    secret: v1.Secret, account: v1.ServiceAccount, ca: bytes, signer: Signer
) -> v1.Secret:
    """Returns the Secret with all fields populated, or the same object if nothing was missing."""
    data = dict(secret.get("data") or {})
    annotations = dict(annotations_of(secret))
    if ca:
        data["ca.crt"] = base64.b64encode(ca).decode()
    if not data.get("namespace"):
        data["namespace"] = base64.b64encode(namespace_of(secret).encode()).decode()
    if not data.get("token"):
        data["token"] = base64.b64encode(signer.sign(account, secret).encode()).decode()
    if data == (secret.get("data") or {}):
        return secret
    annotations[NAME_ANNOTATION] = name_of(account)
    annotations[UID_ANNOTATION] = uid_of(account)
    return {**secret, "metadata": {**secret["metadata"], "annotations": annotations}, "data": data}


class TokensController:
    """Reconciles Secrets of the type ``kubernetes.io/service-account-token``."""

    def __init__(self, context: ControllerContext) -> None:
        options = context.options
        path = options.service_account_private_key_file
        try:
            self._signer = Signer(read_file(path, "service-account-private-key-file"))
        except (ValueError, TypeError) as error:
            raise UsageError(f"cannot use {path} (--service-account-private-key-file): {error}") from error
        self._root_ca_pem = options.read_root_ca()
        self._client = context.client
        self._controller: Controller[ObjectKey] = Controller(
            "serviceaccount-token-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-serviceaccount-token-syncs"),
            clock=context.clock,
        )
        self._secret_informer: Informer[v1.Secret] = context.informers.informer(
            SECRETS, field_selector=f"type={SECRET_TYPE}"
        )
        self._service_account_informer: Informer[v1.ServiceAccount] = context.informers.informer(
            SERVICE_ACCOUNTS
        )
        #: Deleted Secrets that their ServiceAccount may still list.
        self._deleted_secrets: dict[ObjectKey, v1.Secret] = {}
        self._secret_informer.add_handler(
            on_delete=lambda secret: self._deleted_secrets.update({key_of(secret): secret})
        )
        self._secret_informer.on_change(lambda secret: self._controller.enqueue(key_of(secret)))
        self._service_account_informer.add_handler(
            on_add=self._on_service_account_event, on_delete=self._on_service_account_event
        )

    def _on_service_account_event(self, account: v1.ServiceAccount) -> None:
        for secret in self._secret_informer.lister.list(namespace_of(account)):
            if annotations_of(secret).get(NAME_ANNOTATION) == name_of(account):
                self._controller.enqueue(key_of(secret))

    async def run(self) -> None:
        await self._secret_informer.wait_for_sync()
        await self._service_account_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, key: ObjectKey) -> float | None:
        secret = self._secret_informer.lister.get_by_key(key)
        if secret is None and key in self._deleted_secrets:
            await self._remove_secret_reference(self._deleted_secrets[key])
        self._deleted_secrets.pop(key, None)
        account_name = annotations_of(secret or {}).get(NAME_ANNOTATION)
        if secret is None or not account_name:
            return None
        account = self._service_account_informer.lister.get(account_name, key.namespace)
        if not belongs_to_account(secret, account):
            # The cache may lack a new ServiceAccount, so check the API server before deleting the token.
            account = await self._get_live_service_account(account_name, key.namespace)
            if not belongs_to_account(secret, account):
                await self._delete_secret(secret)
                return None
        assert account is not None
        desired_secret = populate_token_secret(secret, account, self._root_ca_pem, self._signer)
        if desired_secret is not secret:
            self._secret_informer.cache_own_write(await self._client.update(SECRETS, desired_secret))
        return None

    async def _remove_secret_reference(self, secret: v1.Secret) -> None:
        name = annotations_of(secret).get(NAME_ANNOTATION, "")
        account = self._service_account_informer.lister.get(name, namespace_of(secret))
        if account is None or not belongs_to_account(secret, account):
            return
        references = account.get("secrets") or []
        remaining_references = [
            reference for reference in references if reference.get("name") != name_of(secret)
        ]
        if remaining_references != references:
            await self._client.update(SERVICE_ACCOUNTS, {**account, "secrets": remaining_references})

    async def _get_live_service_account(self, name: str, namespace: str) -> v1.ServiceAccount | None:
        try:
            account: v1.ServiceAccount = await self._client.get(SERVICE_ACCOUNTS, name, namespace)
        except StatusError as error:
            if is_not_found(error):
                return None
            raise
        return account

    async def _delete_secret(self, secret: v1.Secret) -> None:
        try:
            await self._client.delete(SECRETS, name_of(secret), namespace_of(secret), uid=uid_of(secret))
        except StatusError as error:
            if not is_not_found(error) and error.code != 409:
                raise
