"""Strictly decodes and validates the file given by ``--authorization-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1,v1beta1,validation}, KEP-3221.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.api import validation_names
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration

VERSIONS = tuple(f"apiserver.config.k8s.io/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
KIND = "AuthorizationConfiguration"
TYPES = ("ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook")
_MAX_CONDITIONS = 64
_MAX_TIMEOUT = 30.0


class _Part(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A part of the file."""


class ConnectionInfo(_Part, frozen=True):
    """Specifies how to connect to an authorization webhook."""

    type: str = ""
    kube_config_file: str | None = None


class MatchCondition(_Part, frozen=True):
    """A CEL expression that must be true for the webhook to be called."""

    expression: str = ""


class Webhook(_Part, frozen=True):
    """The settings of a webhook authorizer, with durations as strings."""

    authorized_ttl: str = msgspec.field(default="5m", name="authorizedTTL")
    cache_authorized_requests: bool = True
    unauthorized_ttl: str = msgspec.field(default="30s", name="unauthorizedTTL")
    cache_unauthorized_requests: bool = True
    timeout: str = ""
    subject_access_review_version: str = ""
    match_condition_subject_access_review_version: str = ""
    failure_policy: str = ""
    connection_info: ConnectionInfo = ConnectionInfo()
    match_conditions: tuple[MatchCondition, ...] = ()

    @property
    def kept(self) -> tuple[float, float]:
        """The cache TTLs in seconds for authorized and unauthorized responses."""
        return (
            parse_duration(self.authorized_ttl) if self.cache_authorized_requests else 0.0,
            parse_duration(self.unauthorized_ttl) if self.cache_unauthorized_requests else 0.0,
        )


class Authorizer(_Part, frozen=True):
    """One entry in the chain of authorizers."""

    type: str = ""
    name: str = ""
    webhook: Webhook | None = None


class AuthorizationConfiguration(_Part, frozen=True):
    """The contents of the authorization configuration file."""

    authorizers: tuple[Authorizer, ...] = ()


def read(data: bytes, where: str) -> AuthorizationConfiguration:
    """Decodes and validates the file.

    Raises: UsageError that lists all errors.
    """
    body = configfile.versioned(configfile.mapping(data, where), where, VERSIONS, KIND)
    config = configfile.decode(body, AuthorizationConfiguration, where)
    problems = list(validate(config))
    if problems:
        shown = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{where}: {shown}")
    return config


def validate(config: AuthorizationConfiguration) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if not config.authorizers:
        yield "authorizers: Required value: at least one authorization mode must be defined"
    types: set[str] = set()
    names: set[str] = set()
    for index, item in enumerate(config.authorizers):
        at = f"authorizers[{index}]"
        if not item.type:
            yield f"{at}.type: Required value"
            continue
        if item.type not in TYPES:
            yield f"{at}.type: {_unsupported(item.type, TYPES)}"
            continue
        if item.type in types and item.type != "Webhook":
            yield f'{at}.type: Duplicate value: "{item.type}"'
            continue
        types.add(item.type)
        if not item.name:
            yield f"{at}.name: Required value"
        elif item.name in names:
            yield f'{at}.name: Duplicate value: "{item.name}"'
        elif problems := validation_names.is_dns1123_subdomain(item.name):
            yield (
                f'{at}.name: Invalid value: "{item.name}": authorizer name is invalid: {", ".join(problems)}'
            )
        names.add(item.name)
        if item.type != "Webhook":
            if item.webhook is not None:
                yield f'{at}.webhook: Invalid value: "non-null": may only be specified when type=Webhook'
        elif item.webhook is None:
            yield f"{at}.webhook: Required value: required when type=Webhook"
        else:
            yield from _webhook(item.webhook, at)


def _unsupported(value: str, supported: tuple[str, ...]) -> str:
    listed = ", ".join(f'"{item}"' for item in supported)
    return f'Unsupported value: "{value}": supported values: {listed}'


def _webhook(webhook: Webhook, at: str) -> Iterator[str]:
    yield from _duration(webhook.timeout, f"{at}.timeout", _MAX_TIMEOUT)
    yield from _duration(webhook.authorized_ttl, f"{at}.authorizedTTL")
    yield from _duration(webhook.unauthorized_ttl, f"{at}.unauthorizedTTL")
    version = webhook.subject_access_review_version
    if not version:
        yield f"{at}.subjectAccessReviewVersion: Required value"
    elif version not in ("v1", "v1beta1"):
        yield f"{at}.subjectAccessReviewVersion: {_unsupported(version, ('v1', 'v1beta1'))}"
    version = webhook.match_condition_subject_access_review_version
    if not version and webhook.match_conditions:
        yield (
            f"{at}.matchConditionSubjectAccessReviewVersion: Required value: "
            "required if match conditions are specified"
        )
    elif version not in ("", "v1"):
        yield f"{at}.matchConditionSubjectAccessReviewVersion: {_unsupported(version, ('v1',))}"
    policy = webhook.failure_policy
    if not policy:
        yield f"{at}.failurePolicy: Required value"
    elif policy not in ("NoOpinion", "Deny"):
        yield f"{at}.failurePolicy: {_unsupported(policy, ('NoOpinion', 'Deny'))}"
    yield from _connection(webhook.connection_info, f"{at}.connectionInfo")
    yield from _conditions(webhook.match_conditions, f"{at}.matchConditions")


def _duration(text: str, at: str, most: float | None = None) -> Iterator[str]:
    limits = "must be > 0s" if most is None else f"must be > 0s and <= {most:.0f}s"
    try:
        seconds = parse_duration(text) if text else 0.0
    except ValueError as error:
        yield f'{at}: Invalid value: "{text}": {error}'
        return
    if seconds == 0:
        yield f"{at}: Required value"
    elif seconds < 0 or (most is not None and seconds > most):
        yield f'{at}: Invalid value: "{text}": {limits}'


def _connection(info: ConnectionInfo, at: str) -> Iterator[str]:
    path = info.kube_config_file
    if not info.type:
        yield f"{at}.type: Required value"
    elif info.type == "InClusterConfig":
        yield f"{at}.type: InClusterConfig cannot be used by an API server; use KubeConfigFile"
    elif info.type != "KubeConfigFile":
        yield f"{at}.type: {_unsupported(info.type, ('InClusterConfig', 'KubeConfigFile'))}"
    elif not path:
        yield f"{at}.kubeConfigFile: Required value"
    elif not path.startswith("/"):
        yield f'{at}.kubeConfigFile: Invalid value: "{path}": must be an absolute path'
    else:
        found = Path(path)
        if not found.exists():
            problem = f"error loading file: stat {path}: no such file or directory"
            yield f'{at}.kubeConfigFile: Invalid value: "{path}": {problem}'
        elif not found.is_file():
            yield f'{at}.kubeConfigFile: Invalid value: "{path}": must be a regular file'


def _conditions(found: tuple[MatchCondition, ...], at: str) -> Iterator[str]:
    if not found:
        return
    from control_plane.apiserver.authorization import conditions
    from control_plane.lib.cel.errors import CompileError

    if len(found) > _MAX_CONDITIONS:
        yield f"{at}: Too many: {len(found)}: must have at most {_MAX_CONDITIONS} items"
        return
    seen: set[str] = set()
    for index, condition in enumerate(found):
        text, where = condition.expression, f"{at}[{index}].expression"
        if not text.strip():
            yield f"{where}: Required value"
        elif text in seen:
            yield f'{where}: Duplicate value: "{text}"'
        else:
            seen.add(text)
            try:
                conditions.compile_condition(text)
            except CompileError as error:
                yield f'{where}: Invalid value: "{text}": {" ".join(str(error).split())}'
