"""Encrypts and decrypts values for the store, and reloads the configuration when it changes.

Source: k8s.io/apiserver/pkg/server/options/encryptionconfig/{config.go,controller/controller.go},
pkg/server/options/etcd.go.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import cache

from control_plane.api import scheme
from control_plane.apiserver.storage.encryption import configuration, kms, providers
from control_plane.component_base import config_reload, config_reload_metrics
from control_plane.component_base.flags import UsageError, read_file
from control_plane.lib.datastore_files import encryption_at_rest

log = logging.getLogger(__name__)

_ROOT = "/registry/"
#: A new configuration is rejected unless its plugins become healthy within this many seconds.
HEALTHY_WITHIN = 60.0
_RETRY_SECONDS = 1.0


class EncryptionTransformer:
    """Implements ``Transformer`` from the configuration at ``path``, and watches it if ``reload``.

    Raises: UsageError for a file that cannot be read or is invalid.
    """

    def __init__(self, path: str, *, reload: bool = False) -> None:
        self._path = path
        self._reload = reload
        self._rules = read_rules(path)
        self._stamp = config_reload.stamp(path)
        self._task: asyncio.Task[None] | None = None
        self._changed: Callable[[], None] = lambda: None
        self._adopt(self._rules)

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Calls ``changed`` when previously undecryptable values may have become readable."""
        self._changed = changed
        self._adopt(self._rules)

    def _adopt(self, rules: providers.Rules) -> None:
        for plugin in rules.plugins:
            plugin.recovered = self._changed
        self._rules = rules

    async def start(self) -> None:
        await asyncio.gather(*(plugin.start() for plugin in self._rules.plugins))
        if self._reload:
            config_reload_metrics.metrics("encryption").applied(self._rules.digest)
            following = config_reload.follow(self._path, self.look, self._stamp)
            self._task = asyncio.create_task(following, name="encryption-config")

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await asyncio.gather(*(plugin.close() for plugin in self._rules.plugins))

    # -- values

    def _chain(self, key: str) -> tuple[str, providers.Chain] | None:
        place = group_resource_of(key)
        if place is None:
            return None
        chain = self._rules.chain(*place)
        return None if chain is None else (configuration.show_group_resource(place), chain)

    def concerns(self, key: str) -> bool:
        return self._chain(key) is not None

    def to_storage(self, key: str, value: bytes) -> bytes:
        found = self._chain(key)
        return value if found is None else found[1].seal(found[0], key.encode(), value)

    def from_storage(self, key: str, value: bytes) -> bytes:
        found = self._chain(key)
        if found is not None:
            return found[1].open(found[0], key.encode(), value).value
        if value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            raise encryption_at_rest.CipherError("identity transformer tried to read encrypted data")
        return value

    def stale(self, key: str, value: bytes) -> bool:
        """Whether a new write would encrypt this value with another provider or key."""
        found = self._chain(key)
        return found is not None and found[1].open(found[0], key.encode(), value).stale

    async def prepare(self, values: Iterable[tuple[str, bytes]]) -> None:
        """Fetches the KMS seeds that are needed to decrypt these values."""
        if not self._rules.plugins:
            return
        for key, value in values:
            if not value.startswith(b"k8s:enc:kms:v2:"):
                continue
            found = self._chain(key)
            for link in found[1].links if found else ():
                envelope = link.envelope()
                if envelope is not None and value.startswith(link.prefix):
                    await envelope.learn(value[len(link.prefix) :])

    # -- health

    def checks(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns one health check for all plugins, including those that a reload may add."""
        if not self._reload and not self._rules.plugins:
            return {}

        async def plugins() -> None:
            problems = [
                f"kms-provider-{number}: {problem}"
                for number, plugin in enumerate(self._rules.plugins)
                if (problem := await plugin.probe())
            ]
            if problems:
                raise kms.PluginError(problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]")

        return {"kms-providers": plugins}

    # -- the file

    async def look(self) -> None:
        """Reads the file again; a bad one leaves everything as it was."""
        counters = config_reload_metrics.metrics("encryption")
        try:
            rules = read_rules(self._path)
        except UsageError as error:
            log.error("encryption configuration not reloaded: %s", error)
            counters.count("failure")
            return
        if rules.digest == self._rules.digest:
            return
        if not await self._healthy(rules):
            await asyncio.gather(*(plugin.close() for plugin in rules.plugins))
            counters.count("failure")
            return
        old = self._rules
        self._adopt(rules)
        log.info("encryption configuration reloaded from %s", self._path)
        counters.count("success")
        counters.applied(rules.digest)
        self._changed()
        await asyncio.gather(*(plugin.close() for plugin in old.plugins))

    async def _healthy(self, rules: providers.Rules) -> bool:
        for plugin in rules.plugins:
            await plugin.start()
        try:
            async with asyncio.timeout(HEALTHY_WITHIN):
                for plugin in rules.plugins:
                    while problem := await plugin.probe():
                        log.warning("the encryption configuration is waiting for a KMS plugin: %s", problem)
                        await asyncio.sleep(_RETRY_SECONDS)
        except TimeoutError:
            log.error("encryption configuration not reloaded: a KMS plugin did not become healthy")
            return False
        return True


def read_rules(path: str) -> providers.Rules:
    """Loads the configuration file and builds its providers.

    Raises: UsageError.
    """
    data = read_file(path, configuration.FLAG)
    if not data.strip():
        raise UsageError(f'encryption provider configuration file "{path}" is empty')
    try:
        return providers.build(configuration.load(path), config_reload_metrics.digest(data))
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error


def group_resource_of(key: str) -> configuration.Place | None:
    """Returns a key's (group, resource), or None for internal keys such as allocations."""
    if not key.startswith(_ROOT):
        return None
    first, _, rest = key[len(_ROOT) :].partition("/")
    second, deeper, _ = rest.partition("/")
    known = _places()
    place = known.get(f"{first}/{second}") or known.get(first)
    if place is None and "." in first and deeper:
        return first, second  # a custom resource
    return place


@cache
def _places() -> dict[str, configuration.Place]:
    """Maps storage prefixes to resources. For shared storage such as Events, the first group wins."""
    places: dict[str, configuration.Place] = {}
    for resource in scheme.RESOURCES:
        if resource.storage_prefix:
            places.setdefault(resource.storage_prefix, (resource.group, resource.resource))
    return places
