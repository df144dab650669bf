"""Runs image credential provider plugins, such as those for cloud registries.

A plugin reads a CredentialProviderRequest on stdin and returns credentials with their cache scope and
duration. A failed plugin is skipped, because the image may need no credentials.

Source: KEP-2133, KEP-4412, kubernetes pkg/credentialprovider/plugin/plugin.go.
"""

import asyncio
import hashlib
import logging
import os
import weakref
from collections.abc import Mapping, Sequence
from typing import Final, Literal

import msgspec

from control_plane.api import errors, meta, resources, v1
from control_plane.client import rest
from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.duration import parse_duration
from control_plane.node.kubelet import metrics, pod_util, tokens
from control_plane.node.kubelet.runtime import registry_credentials
from control_plane.node.kubelet.runtime.provider_config import Provider, TokenAttributes

log = logging.getLogger(__name__)

_PLUGIN_TIMEOUT_SECONDS: Final = 60.0


class Request(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The CredentialProviderRequest that is sent to a plugin."""

    kind: str
    api_version: str
    image: str
    service_account_token: str = ""
    service_account_annotations: Mapping[str, str] = {}


class Auth(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The credentials for one registry pattern."""

    username: str | None = None
    password: str | None = None


class Response(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The CredentialProviderResponse that a plugin returns."""

    kind: Literal["CredentialProviderResponse"]
    api_version: str
    cache_key_type: Literal["Image", "Registry", "Global"]
    cache_duration: str | None = None
    auth: dict[str, Auth | None] | None = None


class Accounts:
    """The ServiceAccounts of pods. Every method raises StatusError, Unavailable."""

    def __init__(self, client: rest.Client, token_manager: tokens.TokenManager) -> None:
        self._client = client
        self._token_manager = token_manager

    async def get(self, namespace: str, name: str) -> meta.Object:
        return await self._client.get(resources.SERVICE_ACCOUNTS, name, namespace)

    async def token(self, pod: v1.Pod, audience: str, account_uid: str = "") -> str:
        return (await self._token_manager.token(pod, {"audience": audience}, account_uid)).value


class _Identity(msgspec.Struct, frozen=True):
    """The ServiceAccount details that a plugin receives. ``key`` separates cache entries."""

    token: str = ""
    annotations: Mapping[str, str] = {}
    origin: registry_credentials.Origin | None = None
    key: tuple[object, ...] = ()


class _ProviderNotApplicable(Exception):
    """The plugin does not apply to this pod."""


class _ProviderFailed(Exception):
    """The plugin returned no usable response."""


def build_keyring(
    root_dir: str, providers: Sequence[Provider], directory: str, clock: Clock, accounts: Accounts | None
) -> registry_credentials.Keyring:
    """Builds a keyring from the node's credentials and the providers."""
    plugins = CredentialProviders(providers, directory, clock, accounts)
    return registry_credentials.Keyring(
        lambda: registry_credentials.node_credentials(root_dir), plugins.credentials_for
    )


class CredentialProviders:
    """Queries all configured plugins. ``accounts`` is None in standalone mode."""

    def __init__(
        self, providers: Sequence[Provider], directory: str, clock: Clock, accounts: Accounts | None
    ) -> None:
        self._plugins = [_Plugin(provider, directory, clock, accounts) for provider in providers]

    async def credentials_for(
        self, pod: v1.Pod, image: str
    ) -> Sequence[registry_credentials.RegistryCredentials]:
        """Returns the credentials for a fully qualified image name."""
        credentials: list[registry_credentials.RegistryCredentials] = []
        for plugin in self._plugins:
            credentials += await plugin.credentials_for(pod, image)
        return credentials


class _Plugin:
    def __init__(self, provider: Provider, directory: str, clock: Clock, accounts: Accounts | None) -> None:
        self._provider = provider
        self._executable_path = os.path.join(directory, provider.name)
        self._clock = clock
        self._service_accounts = accounts
        self._credentials_cache: dict[tuple[object, ...], tuple[float, Mapping[str, Auth]]] = {}
        self._locks: weakref.WeakValueDictionary[tuple[object, ...], asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )

    async def credentials_for(
        self, pod: v1.Pod, image: str
    ) -> Sequence[registry_credentials.RegistryCredentials]:
        if not any(
            registry_credentials.pattern_matches_image(pattern, image)
            for pattern in self._provider.match_images
        ):
            return ()
        try:
            identity = await self._service_account_identity(pod)
            # Containers that start together share one plugin call.
            async with self._locks.setdefault((image, identity.key), asyncio.Lock()):
                auth = self._cached_credentials(image, identity)
                if auth is None:
                    auth = await self._exec_plugin(image, identity)
        except _ProviderNotApplicable as reason:
            log.debug("skipping credential provider %s for %s: %s", self._provider.name, image, reason)
            return ()
        except (_ProviderFailed, errors.StatusError, rest.Unavailable) as error:
            log.error(
                "no credentials for %s from credential provider %s: %s", image, self._provider.name, error
            )
            return ()
        entries = {
            registry: {"username": entry.username, "password": entry.password}
            for registry, entry in auth.items()
        }
        return registry_credentials.read(entries, identity.origin)

    # ---- the pod
    async def _service_account_identity(self, pod: v1.Pod) -> _Identity:
        token_attributes = self._provider.token_attributes
        name = pod_util.spec_of(pod).get("serviceAccountName") or ""
        if token_attributes is None:
            return _Identity()
        if not name or self._service_accounts is None:
            if token_attributes.require_service_account:
                raise _ProviderNotApplicable("the pod has no service account")
            return _Identity()
        namespace = meta.namespace_of(pod)
        account = await self._service_accounts.get(namespace, name)
        annotations = _requested_annotations(account, token_attributes)
        token = await self._service_accounts.token(
            pod, token_attributes.service_account_token_audience, meta.uid_of(account)
        )
        origin = registry_credentials.Origin("ServiceAccount", meta.uid_of(account), namespace, name)
        key: tuple[object, ...] = (origin, *sorted(annotations.items()))
        if token_attributes.cache_type == "Token":
            key = (*key, hashlib.sha256(token.encode()).digest())
        return _Identity(token, annotations, origin, key)

    # ---- the plugin
    async def _exec_plugin(self, image: str, identity: _Identity) -> Mapping[str, Auth]:
        provider = self._provider
        request = Request(
            "CredentialProviderRequest", provider.api_version, image, identity.token, identity.annotations
        )
        try:
            with metrics.PROVIDER_DURATION.labels(provider.name).time():
                stdout = await subprocesses.run(
                    self._executable_path,
                    *provider.args,
                    stdin=msgspec.json.encode(request) + b"\n",
                    timeout=_PLUGIN_TIMEOUT_SECONDS,
                    environment={
                        **os.environ,
                        **{variable.name: variable.value for variable in provider.env},
                    },
                )
        except subprocesses.CommandError as error:
            metrics.PROVIDER_ERRORS.labels(provider.name).inc()
            raise _ProviderFailed(str(error)) from error
        try:
            response = msgspec.json.decode(stdout, type=Response)
            seconds = parse_duration(response.cache_duration or provider.default_cache_duration)
        except msgspec.DecodeError, ValueError:
            # The decoding error may quote the response, which is secret.
            raise _ProviderFailed("error decoding credential provider plugin response from stdout") from None
        if response.api_version != provider.api_version:
            raise _ProviderFailed(f"expected apiVersion {provider.api_version}, got {response.api_version}")
        auth = {pattern: entry or Auth() for pattern, entry in (response.auth or {}).items()}
        token_attributes = provider.token_attributes
        is_shared = token_attributes is not None and token_attributes.cache_type != "Token"
        if identity.token and is_shared and any(entry.password == identity.token for entry in auth.values()):
            raise _ProviderFailed("it returned the token as password, which needs the cacheType Token")
        if seconds > 0:
            now = self._clock.monotonic()
            self._credentials_cache = {
                key: cached_entry
                for key, cached_entry in self._credentials_cache.items()
                if cached_entry[0] > now
            }
            self._credentials_cache[_image_cache_key(response.cache_key_type, image), identity.key] = (
                now + seconds,
                auth,
            )
        return auth

    def _cached_credentials(self, image: str, identity: _Identity) -> Mapping[str, Auth] | None:
        for key_type in ("Image", "Registry", "Global"):
            expires, auth = self._credentials_cache.get(
                (_image_cache_key(key_type, image), identity.key), (0.0, None)
            )
            if auth is not None and expires > self._clock.monotonic():
                return auth
        return None


def _image_cache_key(key_type: str, image: str) -> tuple[str, str]:
    """Returns an image's cache key for a cacheKeyType."""
    return key_type, {"Image": image, "Registry": image.partition("/")[0]}.get(key_type, "")


def _requested_annotations(account: meta.Object, token_attributes: TokenAttributes) -> dict[str, str]:
    """Returns the ServiceAccount annotations that the plugin requests.

    Raises: _NotForThisPod if a required one is missing.
    """
    account_annotations = meta.annotations_of(account)
    for key in token_attributes.required_service_account_annotation_keys:
        if key not in account_annotations:
            raise _ProviderNotApplicable(f"required annotation {key} not found")
    keys = (
        *token_attributes.required_service_account_annotation_keys,
        *token_attributes.optional_service_account_annotation_keys,
    )
    return {key: account_annotations[key] for key in keys if key in account_annotations}
