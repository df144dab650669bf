"""Strictly decodes and validates the file given by ``--authorization-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1,v1beta1,validation}, KEP-3221.
"""

from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.api import validation_names
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.duration import parse_duration
lazy from control_plane.apiserver.authorization import conditions
lazy from control_plane.lib.cel.errors import CompileError

VERSIONS = tuple(f"apiserver.config.k8s.io/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
KIND = "AuthorizationConfiguration"
TYPES = ("ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook")
_MAX_CONDITIONS = 64
_MAX_TIMEOUT = 30.0


class _ConfigSection(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A part of the file."""


class ConnectionInfo(_ConfigSection, frozen=True):
    """Specifies how to connect to an authorization webhook."""

    type: str = ""
    kube_config_file: str | None = None


class MatchCondition(_ConfigSection, frozen=True):
    """A CEL expression that must be true for the webhook to be called."""

    expression: str = ""


class Webhook(_ConfigSection, frozen=True):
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
    def cache_ttls(self) -> tuple[float, float]:
        """The cache TTLs in seconds for authorized and unauthorized responses."""
        return (
            parse_duration(self.authorized_ttl) if self.cache_authorized_requests else 0.0,
            parse_duration(self.unauthorized_ttl) if self.cache_unauthorized_requests else 0.0,
        )


class Authorizer(_ConfigSection, frozen=True):
    """One entry in the chain of authorizers."""

    type: str = ""
    name: str = ""
    webhook: Webhook | None = None


class AuthorizationConfiguration(_ConfigSection, frozen=True):
    """The contents of the authorization configuration file."""

    authorizers: tuple[Authorizer, ...] = ()


def read(data: bytes, source: str) -> AuthorizationConfiguration:
    """Decodes and validates the file.

    Raises: UsageError that lists all errors.
    """
    body = configfile.strip_type_meta(configfile.parse_mapping(data, source), source, VERSIONS, KIND)
    config = configfile.decode(body, AuthorizationConfiguration, source)
    problems = list(validate(config))
    if problems:
        message = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{source}: {message}")
    return config


def validate(config: AuthorizationConfiguration) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if not config.authorizers:
        yield "authorizers: Required value: at least one authorization mode must be defined"
    types: set[str] = set()
    names: set[str] = set()
    for index, item in enumerate(config.authorizers):
        field_path = f"authorizers[{index}]"
        if not item.type:
            yield f"{field_path}.type: Required value"
            continue
        if item.type not in TYPES:
            yield f"{field_path}.type: {_unsupported_value_message(item.type, TYPES)}"
            continue
        if item.type in types and item.type != "Webhook":
            yield f'{field_path}.type: Duplicate value: "{item.type}"'
            continue
        types.add(item.type)
        if not item.name:
            yield f"{field_path}.name: Required value"
        elif item.name in names:
            yield f'{field_path}.name: Duplicate value: "{item.name}"'
        elif problems := validation_names.is_dns1123_subdomain(item.name):
            yield (
                f'{field_path}.name: Invalid value: "{item.name}": '
                f"authorizer name is invalid: {', '.join(problems)}"
            )
        names.add(item.name)
        if item.type != "Webhook":
            if item.webhook is not None:
                yield (
                    f'{field_path}.webhook: Invalid value: "non-null": '
                    "may only be specified when type=Webhook"
                )
        elif item.webhook is None:
            yield f"{field_path}.webhook: Required value: required when type=Webhook"
        else:
            yield from _validate_webhook(item.webhook, field_path)


def _unsupported_value_message(value: str, supported_values: tuple[str, ...]) -> str:
    choices = ", ".join(f'"{item}"' for item in supported_values)
    return f'Unsupported value: "{value}": supported values: {choices}'


def _validate_webhook(webhook: Webhook, field_path: str) -> Iterator[str]:
    yield from _validate_duration(webhook.timeout, f"{field_path}.timeout", _MAX_TIMEOUT)
    yield from _validate_duration(webhook.authorized_ttl, f"{field_path}.authorizedTTL")
    yield from _validate_duration(webhook.unauthorized_ttl, f"{field_path}.unauthorizedTTL")
    version = webhook.subject_access_review_version
    if not version:
        yield f"{field_path}.subjectAccessReviewVersion: Required value"
    elif version not in ("v1", "v1beta1"):
        yield (
            f"{field_path}.subjectAccessReviewVersion: "
            f"{_unsupported_value_message(version, ('v1', 'v1beta1'))}"
        )
    version = webhook.match_condition_subject_access_review_version
    if not version and webhook.match_conditions:
        yield (
            f"{field_path}.matchConditionSubjectAccessReviewVersion: Required value: "
            "required if match conditions are specified"
        )
    elif version not in ("", "v1"):
        yield (
            f"{field_path}.matchConditionSubjectAccessReviewVersion: "
            f"{_unsupported_value_message(version, ('v1',))}"
        )
    policy = webhook.failure_policy
    if not policy:
        yield f"{field_path}.failurePolicy: Required value"
    elif policy not in ("NoOpinion", "Deny"):
        yield f"{field_path}.failurePolicy: {_unsupported_value_message(policy, ('NoOpinion', 'Deny'))}"
    yield from _validate_connection_info(webhook.connection_info, f"{field_path}.connectionInfo")
    yield from _validate_match_conditions(webhook.match_conditions, f"{field_path}.matchConditions")


def _validate_duration(text: str, field_path: str, maximum: float | None = None) -> Iterator[str]:
    limits = "must be > 0s" if maximum is None else f"must be > 0s and <= {maximum:.0f}s"
    try:
        seconds = parse_duration(text) if text else 0.0
    except ValueError as error:
        yield f'{field_path}: Invalid value: "{text}": {error}'
        return
    if seconds == 0:
        yield f"{field_path}: Required value"
    elif seconds < 0 or (maximum is not None and seconds > maximum):
        yield f'{field_path}: Invalid value: "{text}": {limits}'


def _validate_connection_info(info: ConnectionInfo, field_path: str) -> Iterator[str]:
    path = info.kube_config_file
    if not info.type:
        yield f"{field_path}.type: Required value"
    elif info.type == "InClusterConfig":
        yield f"{field_path}.type: InClusterConfig cannot be used by an API server; use KubeConfigFile"
    elif info.type != "KubeConfigFile":
        yield (
            f"{field_path}.type: "
            f"{_unsupported_value_message(info.type, ('InClusterConfig', 'KubeConfigFile'))}"
        )
    elif not path:
        yield f"{field_path}.kubeConfigFile: Required value"
    elif not path.startswith("/"):
        yield f'{field_path}.kubeConfigFile: Invalid value: "{path}": must be an absolute path'
    else:
        kubeconfig = Path(path)
        if not kubeconfig.exists():
            problem = f"error loading file: stat {path}: no such file or directory"
            yield f'{field_path}.kubeConfigFile: Invalid value: "{path}": {problem}'
        elif not kubeconfig.is_file():
            yield f'{field_path}.kubeConfigFile: Invalid value: "{path}": must be a regular file'


def _validate_match_conditions(
    match_conditions: tuple[MatchCondition, ...], field_path: str
) -> Iterator[str]:
    if not match_conditions:
        return
    if len(match_conditions) > _MAX_CONDITIONS:
        yield f"{field_path}: Too many: {len(match_conditions)}: must have at most {_MAX_CONDITIONS} items"
        return
    seen: set[str] = set()
    for index, condition in enumerate(match_conditions):
        text, item_path = condition.expression, f"{field_path}[{index}].expression"
        if not text.strip():
            yield f"{item_path}: Required value"
        elif text in seen:
            yield f'{item_path}: Duplicate value: "{text}"'
        else:
            seen.add(text)
            try:
                conditions.compile_condition(text)
            except CompileError as error:
                yield f'{item_path}: Invalid value: "{text}": {" ".join(str(error).split())}'
