"""Encrypts and decrypts values for the store, and reloads the configuration when it changes.

Source: k8s.io/apiserver/pkg/server/options/encryptionconfig/{config.go,controller/controller.go},
pkg/server/options/etcd.go.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import cache

from control_plane.api import scheme
from control_plane.apiserver.storage.encryption import configuration, kms, providers
from control_plane.component_base import config_reload, config_reload_metrics
from control_plane.component_base.flags import UsageError, read_file
from control_plane.lib import tasks
from control_plane.lib.datastore_files import encryption_at_rest

log = logging.getLogger(__name__)

_ROOT = "/registry/"
#: A new configuration is rejected unless its plugins become healthy within this many seconds.
HEALTH_TIMEOUT_SECONDS = 60.0
_RETRY_SECONDS = 1.0


class EncryptionTransformer:
    """Implements ``Transformer`` from the configuration at ``path``, and watches it if ``reload``.

    Raises: UsageError for a file that cannot be read or is invalid.
    """

    def __init__(self, path: str, *, reload: bool = False) -> None:
        self._config_path = path
        self._reload_enabled = reload
        self._encryption_rules = read_rules(path)
        self._config_file_stamp = config_reload.file_stamp(path)
        self._reload_task: asyncio.Task[None] | None = None
        self._on_change: Callable[[], None] = lambda: None
        self._apply_rules(self._encryption_rules)

    def subscribe(self, changed: Callable[[], None]) -> None:
        """Calls ``changed`` when previously undecryptable values may have become readable."""
        self._on_change = changed
        self._apply_rules(self._encryption_rules)

    def _apply_rules(self, rules: providers.Rules) -> None:
        for plugin in rules.plugins:
            plugin.on_recovered = self._on_change
        self._encryption_rules = rules

    async def start(self) -> None:
        await asyncio.gather(*(plugin.start() for plugin in self._encryption_rules.plugins))
        if self._reload_enabled:
            config_reload_metrics.reload_metrics("encryption").record_active_config(
                self._encryption_rules.config_digest
            )
            self._reload_task = tasks.start_loop(
                "encryption-config",
                lambda: config_reload.watch_file_changes(
                    self._config_path, self.reload_config, self._config_file_stamp
                ),
            )

    async def close(self) -> None:
        await tasks.stop(self._reload_task)
        await asyncio.gather(*(plugin.close() for plugin in self._encryption_rules.plugins))

    # -- values

    def _chain_for_key(self, key: str) -> tuple[str, providers.Chain] | None:
        group_resource = group_resource_of(key)
        if group_resource is None:
            return None
        chain = self._encryption_rules.chain_for_resource(*group_resource)
        return None if chain is None else (configuration.format_group_resource(group_resource), chain)

    def has_provider_for(self, key: str) -> bool:
        return self._chain_for_key(key) is not None

    def to_storage(self, key: str, value: bytes) -> bytes:
        match = self._chain_for_key(key)
        return value if match is None else match[1].encrypt(match[0], key.encode(), value)

    def from_storage(self, key: str, value: bytes) -> bytes:
        match = self._chain_for_key(key)
        if match is not None:
            return match[1].decrypt(match[0], key.encode(), value).value
        if value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            raise encryption_at_rest.CipherError("identity transformer tried to read encrypted data")
        return value

    def is_stale(self, key: str, value: bytes) -> bool:
        """Whether a new write would encrypt this value with another provider or key."""
        match = self._chain_for_key(key)
        return match is not None and match[1].decrypt(match[0], key.encode(), value).stale

    async def prefetch_keys(self, values: Iterable[tuple[str, bytes]]) -> None:
        """Fetches the KMS seeds that are needed to decrypt these values."""
        if not self._encryption_rules.plugins:
            return
        for key, value in values:
            if not value.startswith(b"k8s:enc:kms:v2:"):
                continue
            match = self._chain_for_key(key)
            for link in match[1].providers if match else ():
                envelope = link.envelope()
                if envelope is not None and value.startswith(link.prefix):
                    await envelope.prefetch_seed(value[len(link.prefix) :])

    # -- health

    def health_checks(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns one health check for all plugins, including those that a reload may add."""
        if not self._reload_enabled and not self._encryption_rules.plugins:
            return {}

        async def check_kms_plugins() -> None:
            problems = [
                f"kms-provider-{number}: {problem}"
                for number, plugin in enumerate(self._encryption_rules.plugins)
                if (problem := await plugin.probe_health())
            ]
            if problems:
                raise kms.PluginError(problems[0] if len(problems) == 1 else f"[{', '.join(problems)}]")

        return {"kms-providers": check_kms_plugins}

    # -- the file

    async def reload_config(self) -> None:
        """Reads the file again; a bad one leaves everything as it was."""
        counters = config_reload_metrics.reload_metrics("encryption")
        try:
            rules = read_rules(self._config_path)
        except UsageError as error:
            log.error("encryption configuration not reloaded: %s", error)
            counters.record_reload("failure")
            return
        if rules.config_digest == self._encryption_rules.config_digest:
            return
        if not await self._wait_for_healthy_plugins(rules):
            await asyncio.gather(*(plugin.close() for plugin in rules.plugins))
            counters.record_reload("failure")
            return
        old_rules = self._encryption_rules
        self._apply_rules(rules)
        log.info("encryption configuration reloaded from %s", self._config_path)
        counters.record_reload("success")
        counters.record_active_config(rules.config_digest)
        self._on_change()
        await asyncio.gather(*(plugin.close() for plugin in old_rules.plugins))

    async def _wait_for_healthy_plugins(self, rules: providers.Rules) -> bool:
        for plugin in rules.plugins:
            await plugin.start()
        try:
            async with asyncio.timeout(HEALTH_TIMEOUT_SECONDS):
                for plugin in rules.plugins:
                    while problem := await plugin.probe_health():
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
        return providers.build_rules(configuration.load(path), config_reload_metrics.config_hash(data))
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error


def group_resource_of(key: str) -> configuration.GroupResource | None:
    """Returns a key's (group, resource), or None for internal keys such as allocations."""
    if not key.startswith(_ROOT):
        return None
    first_segment, _, remainder = key[len(_ROOT) :].partition("/")
    second_segment, separator, _ = remainder.partition("/")
    by_prefix = _resources_by_storage_prefix()
    group_resource = by_prefix.get(f"{first_segment}/{second_segment}") or by_prefix.get(first_segment)
    if group_resource is None and "." in first_segment and separator:
        return first_segment, second_segment  # a custom resource
    return group_resource


@cache
def _resources_by_storage_prefix() -> dict[str, configuration.GroupResource]:
    """Maps storage prefixes to resources. For shared storage such as Events, the first group wins."""
    by_prefix: dict[str, configuration.GroupResource] = {}
    for resource in scheme.RESOURCES:
        if resource.storage_prefix:
            by_prefix.setdefault(resource.storage_prefix, (resource.group, resource.resource))
    return by_prefix
