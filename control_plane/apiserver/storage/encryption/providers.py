"""Chains of encryption providers, which are distinguished by the stored value's prefix.

Source: k8s.io/apiserver/pkg/storage/value/transformer.go (prefixTransformers),
pkg/server/options/encryptionconfig/config.go.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence

from control_plane.apiserver.storage.encryption import configuration, kms, metrics
from control_plane.lib.datastore_files import encryption_at_rest


class Decrypted:
    """A decrypted value. It is ``stale`` if a new write would use another provider or key."""

    __slots__ = ("stale", "value")

    def __init__(self, value: bytes, stale: bool) -> None:
        self.value = value
        self.stale = stale


class Link:
    """One element of a chain: a cipher, a plugin, or the keys of one provider as a chain of their own."""

    def __init__(self, prefix: bytes, inner: encryption_at_rest.Cipher | Chain | kms.Envelope) -> None:
        self.prefix = prefix
        self.shown = prefix.decode() or "identity"
        self._inner = inner

    def seal(self, resource: str, context: bytes, value: bytes) -> bytes:
        started = time.perf_counter()
        try:
            if isinstance(self._inner, Chain):
                sealed = self._inner.seal(resource, context, value)
            else:
                sealed = self._inner.seal(context, value)
        except ValueError:
            metrics.OPERATIONS.labels(resource, metrics.TO_STORAGE, self.shown, "Unknown").inc()
            raise
        metrics.OPERATIONS.labels(resource, metrics.TO_STORAGE, self.shown, "OK").inc()
        taken = time.perf_counter() - started
        metrics.DURATION.labels(metrics.TO_STORAGE, self.shown).observe(taken)
        return self.prefix + sealed

    def open(self, resource: str, context: bytes, value: bytes) -> Decrypted:
        started = time.perf_counter()
        sealed = value[len(self.prefix) :]
        try:
            if isinstance(self._inner, Chain):
                opened = self._inner.open(resource, context, sealed)
            elif isinstance(self._inner, kms.Envelope):
                opened = Decrypted(*self._inner.open(context, sealed))
            else:
                opened = Decrypted(self._inner.open(context, sealed), False)
        except ValueError:
            if self.prefix:
                metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, self.shown, "Unknown").inc()
            raise
        metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, self.shown, "OK").inc()
        taken = time.perf_counter() - started
        metrics.DURATION.labels(metrics.FROM_STORAGE, self.shown).observe(taken)
        return opened

    def envelope(self) -> kms.Envelope | None:
        return self._inner if isinstance(self._inner, kms.Envelope) else None


class Chain:
    """Encrypts with the first provider and decrypts with any whose prefix matches."""

    def __init__(self, links: Sequence[Link], unmatched: str) -> None:
        self.links = tuple(links)
        self._unmatched = unmatched

    def seal(self, resource: str, context: bytes, value: bytes) -> bytes:
        return self.links[0].seal(resource, context, value)

    def open(self, resource: str, context: bytes, value: bytes) -> Decrypted:
        """Decrypts a value.

        Raises: ValueError if no provider can decrypt it.
        """
        failures: list[str] = []
        for position, link in enumerate(self.links):
            if not value.startswith(link.prefix):
                continue
            try:
                opened = link.open(resource, context, value)
            except ValueError as error:
                # The same provider may come again with other keys.
                if link.prefix:
                    failures.append(str(error))
                continue
            opened.stale = opened.stale or position > 0
            return opened
        if failures:
            raise encryption_at_rest.CipherError(
                failures[0] if len(failures) == 1 else f"[{', '.join(failures)}]"
            )
        metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, "unknown", "Unknown").inc()
        raise encryption_at_rest.CipherError(self._unmatched)


class Rules:
    """The provider chains and KMS plugins of one configuration file."""

    def __init__(
        self, chains: dict[configuration.Place, Chain], plugins: Sequence[kms.Plugin], digest: str
    ) -> None:
        self._chains = chains
        self.plugins = tuple(plugins)
        self.digest = digest

    def chain(self, group: str, resource: str) -> Chain | None:
        """Returns a resource's chain, or None if it is stored unencrypted."""
        for place in ((group, resource), (group, "*"), ("*", "*")):
            chain = self._chains.get(place)
            if chain is not None:
                return chain
        return None


def build(config: configuration.EncryptionConfiguration, digest: str) -> Rules:
    """Builds the chains without contacting the KMS plugins.

    Raises: ValueError.
    """
    links: dict[configuration.Place, list[Link]] = {}
    plugins: list[kms.Plugin] = []
    for entry in config.resources:
        built = [_link(provider, plugins) for provider in entry.providers]
        for name in entry.resources:
            links.setdefault(configuration.parse_group_resource(name), []).extend(built)
    chains = {place: Chain(found, "no matching prefix found") for place, found in links.items()}
    return Rules(chains, plugins, digest)


def _link(provider: configuration.Provider, plugins: list[kms.Plugin]) -> Link:
    if provider.aesgcm is not None:
        return Link(b"k8s:enc:aesgcm:v1:", _by_key(provider.aesgcm.keys, encryption_at_rest.AesGcm, "AES"))
    if provider.aescbc is not None:
        return Link(b"k8s:enc:aescbc:v1:", _by_key(provider.aescbc.keys, encryption_at_rest.AesCbc, "AES"))
    if provider.secretbox is not None:
        keys = provider.secretbox.keys
        return Link(b"k8s:enc:secretbox:v1:", _by_key(keys, encryption_at_rest.SecretBox, "Secretbox"))
    if provider.kms is not None:
        plugin = kms.Plugin(provider.kms.name, provider.kms.endpoint, provider.kms.seconds)
        plugins.append(plugin)
        return Link(f"k8s:enc:kms:v2:{plugin.name}:".encode(), kms.Envelope(plugin))
    return Link(b"", encryption_at_rest.Identity())


def _by_key(
    keys: Iterable[configuration.Key], cipher: Callable[[bytes], encryption_at_rest.Cipher], name: str
) -> Chain:
    links = [Link(f"{key.name}:".encode(), cipher(key.raw)) for key in keys]
    return Chain(links, f"no matching key was found for the provided {name} transformer")
