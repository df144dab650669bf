"""Loads the CredentialProviderConfig, which maps images to credential provider plugins.

Source: kubernetes pkg/credentialprovider/plugin/config.go, k8s.io/kubelet/config/v1/types.go.
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from typing import Final, Literal

import msgspec

from control_plane.api import validation_names
from control_plane.component_base import configfile, flags
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration

_GROUP: Final = "kubelet.config.k8s.io"
_VERSIONS: Final = tuple(f"{_GROUP}/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
_PROTOCOL: Final = "credentialprovider.kubelet.k8s.io"
_PROTOCOLS: Final = tuple(f"{_PROTOCOL}/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
_CONFIG_SUFFIXES: Final = (".json", ".yaml", ".yml")


class Variable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An environment variable for a plugin."""

    name: str
    value: str = ""


class TokenAttributes(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Configures the ServiceAccount token that a plugin receives."""

    service_account_token_audience: str
    cache_type: Literal["Token", "ServiceAccount"]
    require_service_account: bool
    required_service_account_annotation_keys: tuple[str, ...] = ()
    optional_service_account_annotation_keys: tuple[str, ...] = ()


class Provider(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """One plugin and the images that it serves."""

    name: str
    match_images: tuple[str, ...]
    default_cache_duration: str
    api_version: str
    args: tuple[str, ...] = ()
    env: tuple[Variable, ...] = ()
    token_attributes: TokenAttributes | None = None


class _Config(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    providers: tuple[Provider, ...]


def load(path: str, directory: str) -> tuple[Provider, ...]:
    """Loads a file, or a directory of files in name order. ``directory`` contains the plugin binaries.

    Raises: UsageError for an invalid configuration.
    """
    flag = "image-credential-provider-config"
    if not os.path.isdir(directory):
        raise UsageError(f"kubelet: plugin binary directory {directory} did not exist")
    files = [path]
    if os.path.isdir(path):
        entries = (os.path.join(path, name) for name in sorted(os.listdir(path)))
        files = [entry for entry in entries if entry.endswith(_CONFIG_SUFFIXES) and not os.path.isdir(entry)]
    providers: list[Provider] = []
    for file in files:
        document = configfile.parse_mapping(flags.read_file(file, flag), file)
        body = configfile.strip_type_meta(document, file, _VERSIONS, "CredentialProviderConfig")
        providers += configfile.decode(body, _Config, file).providers
    if not providers:
        raise UsageError(f"{path}: providers: at least 1 item in plugins is required")
    for problem in _validate_providers(providers, directory):
        raise UsageError(f"{path}: providers.{problem}")
    return tuple(providers)


def _validate_providers(providers: Sequence[Provider], directory: str) -> Iterator[str]:
    names = [provider.name for provider in providers]
    for provider in providers:
        name = provider.name
        if not name or "/" in name or " " in name or name in (".", "..") or names.count(name) > 1:
            yield f"name: {name!r} has to be the name of a program in {directory}, once in the list"
        if provider.api_version not in _PROTOCOLS:
            yield f"apiVersion: {provider.api_version!r} is not one of {', '.join(_PROTOCOLS)}"
        if not provider.match_images:
            yield "matchImages: at least 1 item in matchImages is required"
        try:
            duration = parse_duration(provider.default_cache_duration)
        except ValueError as error:
            yield f"defaultCacheDuration: {error}"
        else:
            if duration < 0:
                yield "defaultCacheDuration: must be greater than or equal to 0"
        if provider.token_attributes is not None:
            yield from _validate_token_attributes(provider, provider.token_attributes)
        if shutil.which(os.path.join(directory, name)) is None:
            yield f"name: plugin binary executable {os.path.join(directory, name)} did not exist"


def _validate_token_attributes(provider: Provider, attributes: TokenAttributes) -> Iterator[str]:
    field = "tokenAttributes"
    if not attributes.service_account_token_audience:
        yield f"{field}.serviceAccountTokenAudience: Required value"
    if provider.api_version != _PROTOCOLS[0]:
        yield f"{field}: tokenAttributes is only supported for {_PROTOCOLS[0]} API version"
    required_keys, optional_keys = (
        attributes.required_service_account_annotation_keys,
        attributes.optional_service_account_annotation_keys,
    )
    if required_keys and not attributes.require_service_account:
        text = "cannot be false when requiredServiceAccountAnnotationKeys is set"
        yield f"{field}.requireServiceAccount: {text}"
    keys = (*required_keys, *optional_keys)
    for key in keys:
        if keys.count(key) > 1:
            yield f"{field}: the annotation {key} is listed twice"
        yield from (f"{field}: {key}: {text}" for text in validation_names.is_qualified_name(key.lower()))
