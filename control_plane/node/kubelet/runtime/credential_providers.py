"""Runs image credential provider plugins, such as those for cloud registries.

A plugin reads a CredentialProviderRequest on stdin and returns credentials with their cache scope and
duration. A failed plugin is skipped, because the image may need no credentials.

Source: KEP-2133, KEP-4412, kubernetes pkg/credentialprovider/plugin/plugin.go.
"""

from __future__ import annotations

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

_SECONDS: Final = 60.0


class Request(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The CredentialProviderRequest that is sent to a plugin."""

    kind: str
    api_version: str
    image: str
    service_account_token: str = ""
    service_account_annotations: Mapping[str, str] = {}


class Auth(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The credentials for one registry pattern."""

    username: str = ""
    password: str = ""


class Response(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The CredentialProviderResponse that a plugin returns."""

    kind: Literal["CredentialProviderResponse"]
    api_version: str
    cache_key_type: Literal["Image", "Registry", "Global"]
    cache_duration: str | None = None
    auth: dict[str, Auth] | None = None


class Accounts:
    """The ServiceAccounts of pods. Every method raises StatusError, Unavailable."""

    def __init__(self, client: rest.Client, token_manager: tokens.TokenManager) -> None:
        self._client = client
        self._tokens = token_manager

    async def get(self, namespace: str, name: str) -> meta.Object:
        return await self._client.get(resources.SERVICE_ACCOUNTS, name, namespace)

    async def token(self, pod: v1.Pod, audience: str) -> str:
        return (await self._tokens.token(pod, {"audience": audience})).value


class _Identity(msgspec.Struct, frozen=True):
    """The ServiceAccount details that a plugin receives. ``key`` separates cache entries."""

    token: str = ""
    annotations: Mapping[str, str] = {}
    origin: registry_credentials.Origin | None = None
    key: tuple[object, ...] = ()


class _NotForThisPod(Exception):
    """The plugin does not apply to this pod."""


class _ProviderFailed(Exception):
    """The plugin returned no usable response."""


def keyring_of(
    root_dir: str, providers: Sequence[Provider], folder: str, clock: Clock, accounts: Accounts | None
) -> registry_credentials.Keyring:
    """Builds a keyring from the node's credentials and the providers."""
    asked = CredentialProviders(providers, folder, clock, accounts)
    return registry_credentials.Keyring(lambda: registry_credentials.of_node(root_dir), asked.logins)


class CredentialProviders:
    """Queries all configured plugins. ``accounts`` is None in standalone mode."""

    def __init__(
        self, providers: Sequence[Provider], folder: str, clock: Clock, accounts: Accounts | None
    ) -> None:
        self._plugins = [_Plugin(provider, folder, clock, accounts) for provider in providers]

    async def logins(self, pod: v1.Pod, image: str) -> Sequence[registry_credentials.RegistryCredentials]:
        """Returns the credentials for a fully qualified image name."""
        found: list[registry_credentials.RegistryCredentials] = []
        for plugin in self._plugins:
            found += await plugin.logins(pod, image)
        return found


class _Plugin:
    def __init__(self, provider: Provider, folder: str, clock: Clock, accounts: Accounts | None) -> None:
        self._provider = provider
        self._program = os.path.join(folder, provider.name)
        self._clock = clock
        self._accounts = accounts
        self._cache: dict[tuple[object, ...], tuple[float, Mapping[str, Auth]]] = {}
        self._locks: weakref.WeakValueDictionary[tuple[object, ...], asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )

    async def logins(self, pod: v1.Pod, image: str) -> Sequence[registry_credentials.RegistryCredentials]:
        if not any(registry_credentials.covers(pattern, image) for pattern in self._provider.match_images):
            return ()
        try:
            identity = await self._identity(pod)
            # Containers that start together share one plugin call.
            async with self._locks.setdefault((image, identity.key), asyncio.Lock()):
                auth = self._cached(image, identity)
                if auth is None:
                    auth = await self._ask(image, identity)
        except _NotForThisPod as reason:
            log.debug("skipping credential provider %s for %s: %s", self._provider.name, image, reason)
            return ()
        except (_ProviderFailed, errors.StatusError, rest.Unavailable) as error:
            log.error(
                "no credentials for %s from credential provider %s: %s", image, self._provider.name, error
            )
            return ()
        entries = {place: {"username": one.username, "password": one.password} for place, one in auth.items()}
        return registry_credentials.read(entries, identity.origin)

    # ---- the pod
    async def _identity(self, pod: v1.Pod) -> _Identity:
        wanted = self._provider.token_attributes
        name = pod_util.spec_of(pod).get("serviceAccountName") or ""
        if wanted is None:
            return _Identity()
        if not name or self._accounts is None:
            if wanted.require_service_account:
                raise _NotForThisPod("the pod has no service account")
            return _Identity()
        namespace = meta.namespace_of(pod)
        account = await self._accounts.get(namespace, name)
        annotations = _annotations(account, wanted)
        token = await self._accounts.token(pod, wanted.service_account_token_audience)
        origin = registry_credentials.Origin("ServiceAccount", meta.uid_of(account), namespace, name)
        key: tuple[object, ...] = (origin, *sorted(annotations.items()))
        if wanted.cache_type == "Token":
            key = (*key, hashlib.sha256(token.encode()).digest())
        return _Identity(token, annotations, origin, key)

    # ---- the plugin
    async def _ask(self, image: str, identity: _Identity) -> Mapping[str, Auth]:
        provider = self._provider
        request = Request(
            "CredentialProviderRequest", provider.api_version, image, identity.token, identity.annotations
        )
        try:
            with metrics.PROVIDER_DURATION.labels(provider.name).time():
                out = await subprocesses.run(
                    self._program,
                    *provider.args,
                    stdin=msgspec.json.encode(request) + b"\n",
                    timeout=_SECONDS,
                    environment={**os.environ, **{one.name: one.value for one in provider.env}},
                )
        except subprocesses.CommandError as error:
            metrics.PROVIDER_ERRORS.labels(provider.name).inc()
            raise _ProviderFailed(str(error)) from error
        try:
            response = msgspec.json.decode(out, type=Response)
            seconds = parse_duration(response.cache_duration or provider.default_cache_duration)
        except (msgspec.DecodeError, ValueError):
            # The decoding error may quote the response, which is secret.
            raise _ProviderFailed("error decoding credential provider plugin response from stdout") from None
        if response.api_version != provider.api_version:
            raise _ProviderFailed(f"expected apiVersion {provider.api_version}, got {response.api_version}")
        auth = response.auth or {}
        wanted = provider.token_attributes
        is_shared = wanted is not None and wanted.cache_type != "Token"
        if identity.token and is_shared and any(one.password == identity.token for one in auth.values()):
            raise _ProviderFailed("it returned the token as password, which needs the cacheType Token")
        if seconds > 0:
            now = self._clock.monotonic()
            self._cache = {key: known for key, known in self._cache.items() if known[0] > now}
            self._cache[_base(response.cache_key_type, image), identity.key] = now + seconds, auth
        return auth

    def _cached(self, image: str, identity: _Identity) -> Mapping[str, Auth] | None:
        for kind in ("Image", "Registry", "Global"):
            expires, auth = self._cache.get((_base(kind, image), identity.key), (0.0, None))
            if auth is not None and expires > self._clock.monotonic():
                return auth
        return None


def _base(kind: str, image: str) -> tuple[str, str]:
    """Returns an image's cache key for a cacheKeyType."""
    return kind, {"Image": image, "Registry": image.partition("/")[0]}.get(kind, "")


def _annotations(account: meta.Object, wanted: TokenAttributes) -> dict[str, str]:
    """Returns the ServiceAccount annotations that the plugin requests.

    Raises: _NotForThisPod if a required one is missing.
    """
    present = meta.annotations_of(account)
    for key in wanted.required_service_account_annotation_keys:
        if key not in present:
            raise _NotForThisPod(f"required annotation {key} not found")
    keys = (
        *wanted.required_service_account_annotation_keys,
        *wanted.optional_service_account_annotation_keys,
    )
    return {key: present[key] for key in keys if key in present}
