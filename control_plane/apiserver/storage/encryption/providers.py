"""Chains of encryption providers, which are distinguished by the stored value's prefix.

Source: k8s.io/apiserver/pkg/storage/value/transformer.go (prefixTransformers),
pkg/server/options/encryptionconfig/config.go.
"""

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


class PrefixedProvider:
    """One element of a chain: a cipher, a plugin, or the keys of one provider as a chain of their own."""

    def __init__(self, prefix: bytes, inner: encryption_at_rest.Cipher | Chain | kms.Envelope) -> None:
        self.prefix = prefix
        self.display_name = prefix.decode() or "identity"
        self._inner_provider = inner

    def encrypt(self, resource: str, context: bytes, value: bytes) -> bytes:
        start_time = time.perf_counter()
        try:
            if isinstance(self._inner_provider, Chain):
                ciphertext = self._inner_provider.encrypt(resource, context, value)
            else:
                ciphertext = self._inner_provider.encrypt(context, value)
        except ValueError:
            metrics.OPERATIONS.labels(resource, metrics.TO_STORAGE, self.display_name, "Unknown").inc()
            raise
        metrics.OPERATIONS.labels(resource, metrics.TO_STORAGE, self.display_name, "OK").inc()
        elapsed = time.perf_counter() - start_time
        metrics.DURATION.labels(metrics.TO_STORAGE, self.display_name).observe(elapsed)
        return self.prefix + ciphertext

    def decrypt(self, resource: str, context: bytes, value: bytes) -> Decrypted:
        start_time = time.perf_counter()
        ciphertext = value[len(self.prefix) :]
        try:
            if isinstance(self._inner_provider, Chain):
                decrypted_value = self._inner_provider.decrypt(resource, context, ciphertext)
            elif isinstance(self._inner_provider, kms.Envelope):
                decrypted_value = Decrypted(*self._inner_provider.decrypt(context, ciphertext))
            else:
                decrypted_value = Decrypted(self._inner_provider.decrypt(context, ciphertext), False)
        except ValueError:
            if self.prefix:
                metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, self.display_name, "Unknown").inc()
            raise
        metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, self.display_name, "OK").inc()
        elapsed = time.perf_counter() - start_time
        metrics.DURATION.labels(metrics.FROM_STORAGE, self.display_name).observe(elapsed)
        return decrypted_value

    def envelope(self) -> kms.Envelope | None:
        return self._inner_provider if isinstance(self._inner_provider, kms.Envelope) else None


class Chain:
    """Encrypts with the first provider and decrypts with any whose prefix matches."""

    def __init__(self, links: Sequence[PrefixedProvider], unmatched: str) -> None:
        self.providers = tuple(links)
        self._no_match_message = unmatched

    def encrypt(self, resource: str, context: bytes, value: bytes) -> bytes:
        return self.providers[0].encrypt(resource, context, value)

    def decrypt(self, resource: str, context: bytes, value: bytes) -> Decrypted:
        """Decrypts a value.

        Raises: ValueError if no provider can decrypt it.
        """
        failures: list[str] = []
        for position, link in enumerate(self.providers):
            if not value.startswith(link.prefix):
                continue
            try:
                decrypted_value = link.decrypt(resource, context, value)
            except ValueError as error:
                # The same provider may come again with other keys.
                if link.prefix:
                    failures.append(str(error))
                continue
            decrypted_value.stale = decrypted_value.stale or position > 0
            return decrypted_value
        if failures:
            raise encryption_at_rest.CipherError(
                failures[0] if len(failures) == 1 else f"[{', '.join(failures)}]"
            )
        metrics.OPERATIONS.labels(resource, metrics.FROM_STORAGE, "unknown", "Unknown").inc()
        raise encryption_at_rest.CipherError(self._no_match_message)


class Rules:
    """The provider chains and KMS plugins of one configuration file."""

    def __init__(
        self, chains: dict[configuration.GroupResource, Chain], plugins: Sequence[kms.Plugin], digest: str
    ) -> None:
        self._chains = chains
        self.plugins = tuple(plugins)
        self.config_digest = digest

    def chain_for_resource(self, group: str, resource: str) -> Chain | None:
        """Returns a resource's chain, or None if it is stored unencrypted."""
        for group_resource in ((group, resource), (group, "*"), ("*", "*")):
            chain = self._chains.get(group_resource)
            if chain is not None:
                return chain
        return None


def build_rules(config: configuration.EncryptionConfiguration, digest: str) -> Rules:
    """Builds the chains without contacting the KMS plugins.

    Raises: ValueError.
    """
    links: dict[configuration.GroupResource, list[PrefixedProvider]] = {}
    plugins: list[kms.Plugin] = []
    for entry in config.resources:
        provider_links = [_build_provider_link(provider, plugins) for provider in entry.providers]
        for name in entry.resources:
            links.setdefault(configuration.parse_group_resource(name), []).extend(provider_links)
    chains = {
        group_resource: Chain(providers, "no matching prefix found")
        for group_resource, providers in links.items()
    }
    return Rules(chains, plugins, digest)


def _build_provider_link(provider: configuration.Provider, plugins: list[kms.Plugin]) -> PrefixedProvider:
    if provider.aesgcm is not None:
        return PrefixedProvider(
            b"k8s:enc:aesgcm:v1:", _build_key_chain(provider.aesgcm.keys, encryption_at_rest.AesGcm, "AES")
        )
    if provider.aescbc is not None:
        return PrefixedProvider(
            b"k8s:enc:aescbc:v1:", _build_key_chain(provider.aescbc.keys, encryption_at_rest.AesCbc, "AES")
        )
    if provider.secretbox is not None:
        keys = provider.secretbox.keys
        return PrefixedProvider(
            b"k8s:enc:secretbox:v1:", _build_key_chain(keys, encryption_at_rest.SecretBox, "Secretbox")
        )
    if provider.kms is not None:
        plugin = kms.Plugin(provider.kms.name, provider.kms.endpoint, provider.kms.timeout_seconds)
        plugins.append(plugin)
        return PrefixedProvider(f"k8s:enc:kms:v2:{plugin.name}:".encode(), kms.Envelope(plugin))
    return PrefixedProvider(b"", encryption_at_rest.Identity())


def _build_key_chain(
    keys: Iterable[configuration.Key], cipher: Callable[[bytes], encryption_at_rest.Cipher], name: str
) -> Chain:
    links = [PrefixedProvider(f"{key.name}:".encode(), cipher(key.decoded_secret)) for key in keys]
    return Chain(links, f"no matching key was found for the provided {name} transformer")
