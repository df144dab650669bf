"""Strictly decodes and validates the file given by ``--encryption-provider-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1/types_encryption.go,validation/validation_encryption.go}.
"""

import base64
from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

import msgspec

from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration

API_VERSION = "apiserver.config.k8s.io/v1"
KIND = "EncryptionConfiguration"
FLAG = "encryption-provider-config"

_AES_SIZES = (16, 24, 32)
_SECRETBOX_SIZES = (32,)
_NON_REST_RESOURCES = ("apiserveripinfo", "serviceipallocations", "servicenodeportallocations")
_EVENTS_GROUP_MESSAGE = (
    "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. "
    "Use 'events' instead in the config file"
)
_EXTENSIONS_GROUP_MESSAGE = "'extensions' group has been removed and cannot be used for encryption"
_BARE_WILDCARD_MESSAGE = (
    "use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"
)
_OVERLAP_MESSAGE = (
    "using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed "
    "as they will be masked"
)
_MULTIPLE_PROVIDERS_MESSAGE = (
    "more than one provider specified in a single element, should split into different list elements"
)
_NO_PROVIDER_MESSAGE = (
    "provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity"
)

type GroupResource = tuple[str, str]


class Key(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A named encryption key with a base64-encoded secret."""

    name: str = ""
    secret: str = ""

    @property
    def decoded_secret(self) -> bytes:
        """The decoded secret."""
        return base64.b64decode("".join(self.secret.split()), validate=True)


class Keys(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A provider's keys. The first one encrypts, and all can decrypt."""

    keys: tuple[Key, ...] = ()


class Identity(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The provider that stores values unencrypted."""


class Kms(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The connection settings of a KMS plugin."""

    api_version: str = msgspec.field(default="v1", name="apiVersion")
    name: str = ""
    cachesize: int | None = None
    endpoint: str = ""
    timeout: str = "3s"

    @property
    def timeout_seconds(self) -> float:
        """The timeout in seconds.

        Raises: ValueError.
        """
        return parse_duration(self.timeout)


class Provider(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One encryption provider. Exactly one field must be set."""

    aesgcm: Keys | None = None
    aescbc: Keys | None = None
    secretbox: Keys | None = None
    identity: Identity | None = None
    kms: Kms | None = None


class ResourceConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A list of resources and their providers."""

    resources: tuple[str, ...] = ()
    providers: tuple[Provider, ...] = ()


class EncryptionConfiguration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of the encryption configuration file."""

    resources: tuple[ResourceConfiguration, ...] = ()


def load(path: str) -> EncryptionConfiguration:
    """Reads and validates the file.

    Raises: UsageError that lists all errors.
    """
    config = configfile.load(path, EncryptionConfiguration, api_version=API_VERSION, name=KIND, flag=FLAG)
    problems = list(validate(config))
    if problems:
        summary = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{path}: {summary}")
    return config


def parse_group_resource(text: str) -> GroupResource:
    """Splits a name such as ``deployments.apps`` into (group, resource)."""
    resource, _, group = text.partition(".")
    return group, resource


def format_group_resource(group_resource: GroupResource) -> str:
    group, resource = group_resource
    return f"{resource}.{group}" if group or resource == "*" else resource


def validate(config: EncryptionConfiguration) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if not config.resources:
        yield "resources: Required value: at least one resources is required"
    names: set[str] = set()
    covered_resources: set[GroupResource] = set()
    for i, entry in enumerate(config.resources):
        field_path = f"resources[{i}]"
        if not entry.resources:
            yield f"{field_path}.resources: Required value: at least one {field_path}.resources is required"
        yield from _validate_no_overlap(entry.resources, f"{field_path}.resources")
        for position, name in enumerate(entry.resources):
            problem = _resource_name_error(name)
            if problem:
                yield f'{field_path}.resources[{position}]: Invalid value: "{name}": {problem}'
        if not entry.providers:
            yield f"{field_path}.providers: Required value: at least one {field_path}.providers is required"
        for position, provider in enumerate(entry.providers):
            yield from _validate_provider(provider, f"{field_path}.providers[{position}]", names)
        yield from _validate_not_masked(entry.resources, covered_resources)


def _validate_not_masked(resources: Sequence[str], covered_resources: set[GroupResource]) -> Iterator[str]:
    """An earlier rule for a whole group hides later ones."""
    for name in resources:
        group_resource = parse_group_resource(name)
        for wildcard in ((group_resource[0], "*"), ("*", "*")):
            if wildcard in covered_resources:
                yield (
                    f'resource "{format_group_resource(group_resource)}" is masked by earlier rule '
                    f'"{format_group_resource(wildcard)}"'
                )
                break
        else:
            covered_resources.add(group_resource)


def _validate_no_overlap(resources: Sequence[str], field_path: str) -> Iterator[str]:
    parsed_resources = [parse_group_resource(name) for name in resources]
    resources_text = "[" + ",".join(f'"{name}"' for name in resources) + "]"
    if len(set(parsed_resources)) < len(parsed_resources):
        yield (
            f"{field_path}: Invalid value: {resources_text}: "
            "the same resource cannot be specified multiple times"
        )
    distinct_resources = set(parsed_resources)
    for group_resource in distinct_resources:
        other_resources = distinct_resources - {group_resource}
        if (group_resource == ("*", "*") and other_resources) or (
            group_resource[1] == "*"
            and any(other_resource[0] == group_resource[0] for other_resource in other_resources)
        ):
            yield f"{field_path}: Invalid value: {resources_text}: {_OVERLAP_MESSAGE}"
            return


def _resource_name_error(name: str) -> str:
    if name.lower() != name:
        return "resource name should not contain capital letters"
    if name == "*":
        return _BARE_WILDCARD_MESSAGE
    if name in _NON_REST_RESOURCES:
        return "resources which do not have REST API/s cannot be encrypted"
    group, resource = parse_group_resource(name)
    if group == "events.k8s.io":
        return _EVENTS_GROUP_MESSAGE
    if group == "extensions":
        return _EXTENSIONS_GROUP_MESSAGE
    if group == "*" and resource != "*":
        return "encrypting the same resource across groups is not supported"
    return ""


def _validate_provider(provider: Provider, field_path: str, names: set[str]) -> Iterator[str]:
    configured_types = [name for name in Provider.__struct_fields__ if getattr(provider, name) is not None]
    if len(configured_types) != 1:
        configured_text = "{" + ", ".join(configured_types) + "}"
        yield (
            f"{field_path}: Invalid value: {configured_text}: "
            f"{_MULTIPLE_PROVIDERS_MESSAGE if configured_types else _NO_PROVIDER_MESSAGE}"
        )
    elif provider.kms is not None:
        yield from _validate_kms(provider.kms, f"{field_path}.kms", names)
        names.add(provider.kms.name)
    elif provider.aesgcm is not None:
        yield from _validate_keys(provider.aesgcm.keys, f"{field_path}.aesgcm.keys", _AES_SIZES)
    elif provider.aescbc is not None:
        yield from _validate_keys(provider.aescbc.keys, f"{field_path}.aescbc.keys", _AES_SIZES)
    elif provider.secretbox is not None:
        yield from _validate_keys(provider.secretbox.keys, f"{field_path}.secretbox.keys", _SECRETBOX_SIZES)


def _validate_keys(keys: Sequence[Key], field_path: str, sizes: Sequence[int]) -> Iterator[str]:
    if not keys:
        yield f"{field_path}: Required value: at least one keys is required"
    for i, key in enumerate(keys):
        if not key.name:
            yield f"{field_path}[{i}].name: Required value: name is a mandatory field for a key"
        secret_path = f"{field_path}[{i}].secret"
        if not key.secret:
            yield f"{secret_path}: Required value: secret is a mandatory field for a key"
            continue
        try:
            length = len(key.decoded_secret)
        except ValueError:
            yield f'{secret_path}: Invalid value: "REDACTED": secrets must be base64 encoded'
            continue
        if length not in sizes:
            sizes_text = "[" + " ".join(map(str, sizes)) + "]"
            yield (
                f'{secret_path}: Invalid value: "REDACTED": secret is not of the expected length, '
                f"got {length}, expected one of {sizes_text}"
            )


def _validate_kms(kms: Kms, field_path: str, names: set[str]) -> Iterator[str]:
    if not kms.name:
        yield f"{field_path}.name: Required value: name is a mandatory field for a provider"
    if ":" in kms.name:
        yield (
            f'{field_path}.name: Invalid value: "{kms.name}": invalid KMS provider name {kms.name}, '
            "must not contain ':'"
        )
    if kms.name in names:
        yield (
            f'{field_path}.name: Invalid value: "{kms.name}": duplicate KMS provider name {kms.name}, '
            "names must be unique"
        )
    try:
        if kms.timeout_seconds <= 0:
            yield f'{field_path}.timeout: Invalid value: "{kms.timeout}": timeout should be a positive value'
    except ValueError as error:
        yield f'{field_path}.timeout: Invalid value: "{kms.timeout}": {error}'
    if not kms.endpoint:
        yield f'{field_path}.endpoint: Invalid value: "": endpoint is a mandatory field for a kms'
    elif (scheme := urlsplit(kms.endpoint).scheme) != "unix":
        yield (
            f'{field_path}.endpoint: Invalid value: "{kms.endpoint}": unsupported scheme "{scheme}" for KMS '
            "provider, only unix is supported"
        )
    if kms.api_version == "v1":
        yield (
            f"{field_path}.apiVersion: KMSv1 is not supported by KubeForge (upstream has it off by default); "
            "use apiVersion v2"
        )
    elif kms.api_version != "v2":
        yield (
            f'{field_path}.apiVersion: Invalid value: "{kms.api_version}": unsupported '
            "apiVersion apiVersion for KMS provider, only v1 and v2 are supported"
        )
    elif kms.cachesize is not None:
        yield f"{field_path}.cachesize: Invalid value: {kms.cachesize}: cachesize is not supported in v2"
