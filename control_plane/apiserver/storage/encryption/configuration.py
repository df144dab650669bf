"""Strictly decodes and validates the file given by ``--encryption-provider-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1/types_encryption.go,validation/validation_encryption.go}.
"""

from __future__ import annotations

import base64
import binascii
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
_NOT_REST = ("apiserveripinfo", "serviceipallocations", "servicenodeportallocations")
_EVENTS = (
    "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. "
    "Use 'events' instead in the config file"
)
_EXTENSIONS = "'extensions' group has been removed and cannot be used for encryption"
_STAR = "use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"
_OVERLAP = (
    "using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed "
    "as they will be masked"
)
_SEVERAL = "more than one provider specified in a single element, should split into different list elements"
_NONE = "provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity"

Place = tuple[str, str]


class Key(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A named encryption key with a base64-encoded secret."""

    name: str = ""
    secret: str = ""

    @property
    def raw(self) -> bytes:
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
    def seconds(self) -> float:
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
        shown = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{path}: {shown}")
    return config


def parse_group_resource(text: str) -> Place:
    """Splits a name such as ``deployments.apps`` into (group, resource)."""
    resource, _, group = text.partition(".")
    return group, resource


def show_group_resource(place: Place) -> str:
    group, resource = place
    return f"{resource}.{group}" if group or resource == "*" else resource


def validate(config: EncryptionConfiguration) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if not config.resources:
        yield "resources: Required value: at least one resources is required"
    names: set[str] = set()
    taken: set[Place] = set()
    for i, entry in enumerate(config.resources):
        at = f"resources[{i}]"
        if not entry.resources:
            yield f"{at}.resources: Required value: at least one {at}.resources is required"
        yield from _overlaps(entry.resources, f"{at}.resources")
        for j, name in enumerate(entry.resources):
            problem = _resource_problem(name)
            if problem:
                yield f'{at}.resources[{j}]: Invalid value: "{name}": {problem}'
        if not entry.providers:
            yield f"{at}.providers: Required value: at least one {at}.providers is required"
        for j, provider in enumerate(entry.providers):
            yield from _provider(provider, f"{at}.providers[{j}]", names)
        yield from _masked(entry.resources, taken)


def _masked(resources: Sequence[str], taken: set[Place]) -> Iterator[str]:
    """An earlier rule for a whole group hides later ones."""
    for name in resources:
        place = parse_group_resource(name)
        for earlier in ((place[0], "*"), ("*", "*")):
            if earlier in taken:
                yield (
                    f'resource "{show_group_resource(place)}" is masked by earlier rule '
                    f'"{show_group_resource(earlier)}"'
                )
                break
        else:
            taken.add(place)


def _overlaps(resources: Sequence[str], at: str) -> Iterator[str]:
    places = [parse_group_resource(name) for name in resources]
    shown = "[" + ",".join(f'"{name}"' for name in resources) + "]"
    if len(set(places)) < len(places):
        yield f"{at}: Invalid value: {shown}: the same resource cannot be specified multiple times"
    distinct = set(places)
    for place in distinct:
        others = distinct - {place}
        if (place == ("*", "*") and others) or (
            place[1] == "*" and any(other[0] == place[0] for other in others)
        ):
            yield f"{at}: Invalid value: {shown}: {_OVERLAP}"
            return


def _resource_problem(name: str) -> str:
    if name.lower() != name:
        return "resource name should not contain capital letters"
    if name == "*":
        return _STAR
    if name in _NOT_REST:
        return "resources which do not have REST API/s cannot be encrypted"
    group, resource = parse_group_resource(name)
    if group == "events.k8s.io":
        return _EVENTS
    if group == "extensions":
        return _EXTENSIONS
    if group == "*" and resource != "*":
        return "encrypting the same resource across groups is not supported"
    return ""


def _provider(provider: Provider, at: str, names: set[str]) -> Iterator[str]:
    chosen = [name for name in Provider.__struct_fields__ if getattr(provider, name) is not None]
    if len(chosen) != 1:
        listed = "{" + ", ".join(chosen) + "}"
        yield f"{at}: Invalid value: {listed}: {_SEVERAL if chosen else _NONE}"
    elif provider.kms is not None:
        yield from _kms(provider.kms, f"{at}.kms", names)
        names.add(provider.kms.name)
    elif provider.aesgcm is not None:
        yield from _keys(provider.aesgcm.keys, f"{at}.aesgcm.keys", _AES_SIZES)
    elif provider.aescbc is not None:
        yield from _keys(provider.aescbc.keys, f"{at}.aescbc.keys", _AES_SIZES)
    elif provider.secretbox is not None:
        yield from _keys(provider.secretbox.keys, f"{at}.secretbox.keys", _SECRETBOX_SIZES)


def _keys(keys: Sequence[Key], at: str, sizes: Sequence[int]) -> Iterator[str]:
    if not keys:
        yield f"{at}: Required value: at least one keys is required"
    for i, key in enumerate(keys):
        if not key.name:
            yield f"{at}[{i}].name: Required value: name is a mandatory field for a key"
        where = f"{at}[{i}].secret"
        if not key.secret:
            yield f"{where}: Required value: secret is a mandatory field for a key"
            continue
        try:
            length = len(key.raw)
        except binascii.Error:
            yield f'{where}: Invalid value: "REDACTED": secrets must be base64 encoded'
            continue
        if length not in sizes:
            wanted = "[" + " ".join(map(str, sizes)) + "]"
            yield (
                f'{where}: Invalid value: "REDACTED": secret is not of the expected length, got {length}, '
                f"expected one of {wanted}"
            )


def _kms(kms: Kms, at: str, names: set[str]) -> Iterator[str]:
    if not kms.name:
        yield f"{at}.name: Required value: name is a mandatory field for a provider"
    if ":" in kms.name:
        yield (
            f'{at}.name: Invalid value: "{kms.name}": invalid KMS provider name {kms.name}, '
            "must not contain ':'"
        )
    if kms.name in names:
        yield (
            f'{at}.name: Invalid value: "{kms.name}": duplicate KMS provider name {kms.name}, '
            "names must be unique"
        )
    try:
        if kms.seconds <= 0:
            yield f'{at}.timeout: Invalid value: "{kms.timeout}": timeout should be a positive value'
    except ValueError as error:
        yield f'{at}.timeout: Invalid value: "{kms.timeout}": {error}'
    if not kms.endpoint:
        yield f'{at}.endpoint: Invalid value: "": endpoint is a mandatory field for a kms'
    elif (scheme := urlsplit(kms.endpoint).scheme) != "unix":
        yield (
            f'{at}.endpoint: Invalid value: "{kms.endpoint}": unsupported scheme "{scheme}" for KMS '
            "provider, only unix is supported"
        )
    if kms.api_version == "v1":
        yield (
            f"{at}.apiVersion: KMSv1 is not supported by KubeForge (upstream has it off by default); "
            "use apiVersion v2"
        )
    elif kms.api_version != "v2":
        yield (
            f'{at}.apiVersion: Invalid value: "{kms.api_version}": unsupported apiVersion apiVersion for '
            "KMS provider, only v1 and v2 are supported"
        )
    elif kms.cachesize is not None:
        yield f"{at}.cachesize: Invalid value: {kms.cachesize}: cachesize is not supported in v2"
