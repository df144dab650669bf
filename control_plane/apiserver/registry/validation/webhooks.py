"""Validation of webhook configurations. Updates tolerate what older rules allowed.

Source: kubernetes/kubernetes pkg/apis/admissionregistration/validation, k8s.io/apiserver/pkg/util/webhook.
"""

import base64
import binascii
from collections.abc import Iterable, Sequence
from typing import Any
from urllib.parse import urlsplit

import msgspec

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors
lazy from control_plane.lib.cel import admission
lazy from control_plane.lib.cel.errors import CompileError

OPERATIONS = ("*", "CONNECT", "CREATE", "DELETE", "UPDATE")
SCOPES = ("*", "Cluster", "Namespaced")
REVIEW_VERSIONS = ("v1", "v1beta1")
MAX_CONDITIONS = 64
_SIDE_EFFECTS = ("None", "NoneOnDryRun")
_OLD_SIDE_EFFECTS = ("None", "NoneOnDryRun", "Some", "Unknown")
_URL_FORM = "; desired format: https://host[/path]"


class ValidationOptions(msgspec.Struct, frozen=True):
    """The rules to enforce. An update is exempt from those that the stored object already violates."""

    no_side_effects: bool = True
    known_review_version: bool = True
    unique_names: bool = True
    selectors: bool = True
    conditions: bool = True
    #: Stored expressions are not compiled again, because an earlier release may have accepted more.
    known_expressions: frozenset[str] = frozenset()


def validate_webhook_configuration(obj: Object) -> list[FieldError]:
    return _validate_configuration(obj, ValidationOptions())


def validate_webhook_configuration_update(new: Object, old: Object) -> list[FieldError]:
    old_webhooks = _webhooks_of(old)
    names = [hook.get("name") for hook in old_webhooks]
    return _validate_configuration(
        new,
        ValidationOptions(
            no_side_effects=all(hook.get("sideEffects") in _SIDE_EFFECTS for hook in old_webhooks),
            known_review_version=all(
                not hook.get("admissionReviewVersions")
                or any(version in REVIEW_VERSIONS for version in hook["admissionReviewVersions"])
                for hook in old_webhooks
            ),
            unique_names=len(set(names)) == len(names),
            selectors=not any(_validate_selectors(hook, "") for hook in old_webhooks),
            conditions=[hook.get("matchConditions") or [] for hook in _webhooks_of(new)]
            != [hook.get("matchConditions") or [] for hook in old_webhooks],
            known_expressions=frozenset(
                item.get("expression") or ""
                for hook in old_webhooks
                for item in hook.get("matchConditions") or ()
            ),
        ),
    )


def _webhooks_of(obj: Object) -> list[Object]:
    return list(obj.get("webhooks") or ())


def _validate_configuration(obj: Object, rules: ValidationOptions) -> list[FieldError]:
    field_errors: FieldErrors = []
    names: set[str] = set()
    for index, hook in enumerate(_webhooks_of(obj)):
        path = f"webhooks[{index}]"
        _validate_webhook(hook, rules, path, field_errors)
        _validate_review_versions(
            hook.get("admissionReviewVersions") or (), rules, f"{path}.admissionReviewVersions", field_errors
        )
        name = hook.get("name") or ""
        if rules.unique_names and name:
            if name in names:
                field_errors.append(errors.field_duplicate(f"{path}.name", name))
            names.add(name)
    return field_errors


def _validate_webhook(hook: Object, rules: ValidationOptions, path: str, field_errors: FieldErrors) -> None:
    _validate_qualified_name(hook.get("name") or "", f"{path}.name", field_errors)
    for number, rule in enumerate(hook.get("rules") or ()):
        validate_rule_with_operations(rule, f"{path}.rules[{number}]", field_errors)
    for field, choices in (
        ("failurePolicy", ("Fail", "Ignore")),
        ("matchPolicy", ("Equivalent", "Exact")),
    ):
        common.validate_optional_enum(hook.get(field), choices, f"{path}.{field}", field_errors)
    allowed_effects = _SIDE_EFFECTS if rules.no_side_effects else _OLD_SIDE_EFFECTS
    side_effects = hook.get("sideEffects")
    if side_effects is None:
        text = f"must specify one of {', '.join(allowed_effects)}"
        field_errors.append(errors.field_required(f"{path}.sideEffects", text))
    elif side_effects not in allowed_effects:
        field_errors.append(errors.field_not_supported(f"{path}.sideEffects", side_effects, allowed_effects))
    seconds = hook.get("timeoutSeconds")
    if seconds is not None and not 1 <= seconds <= 30:
        text = "the timeout value must be between 1 and 30 seconds"
        field_errors.append(errors.field_invalid(f"{path}.timeoutSeconds", seconds, text))
    if rules.selectors:
        field_errors += _validate_selectors(hook, path)
    common.validate_optional_enum(
        hook.get("reinvocationPolicy"), ("IfNeeded", "Never"), f"{path}.reinvocationPolicy", field_errors
    )
    validate_client_config(hook.get("clientConfig") or {}, f"{path}.clientConfig", field_errors)
    if rules.conditions:
        validate_match_conditions(
            hook.get("matchConditions") or (), rules, f"{path}.matchConditions", field_errors
        )


def _validate_qualified_name(name: str, path: str, field_errors: FieldErrors) -> None:
    """Requires a domain name with at least three segments.

    Source: k8s.io/apimachinery/pkg/util/validation (IsFullyQualifiedName).
    """
    if not name:
        field_errors.append(errors.field_required(path))
        return
    for message in validation_names.is_dns1123_subdomain(name):
        field_errors.append(errors.field_invalid(path, name, message))
        return
    if len(name.split(".")) < 3:
        text = "should be a domain with at least three segments separated by dots"
        field_errors.append(errors.field_invalid(path, name, text))


def _validate_selectors(hook: Object, path: str) -> list[FieldError]:
    field_errors: FieldErrors = []
    for field in ("namespaceSelector", "objectSelector"):
        common.validate_label_selector(hook.get(field), f"{path}.{field}", field_errors)
    return field_errors


# ---- rules


def validate_rule_with_operations(rule: Object, path: str, field_errors: FieldErrors) -> None:
    operations = list(rule.get("operations") or ())
    if not operations:
        field_errors.append(errors.field_required(f"{path}.operations"))
    if len(operations) > 1 and "*" in operations:
        text = "if '*' is present, must not specify other operations"
        field_errors.append(errors.field_invalid(f"{path}.operations", operations, text))
    for index, operation in enumerate(operations):
        if operation not in OPERATIONS:
            field_errors.append(
                errors.field_not_supported(f"{path}.operations[{index}]", operation, OPERATIONS)
            )
    groups, versions = list(rule.get("apiGroups") or ()), list(rule.get("apiVersions") or ())
    for field, values, description in (
        ("apiGroups", groups, "API groups"),
        ("apiVersions", versions, "API versions"),
    ):
        if not values:
            field_errors.append(errors.field_required(f"{path}.{field}"))
        if len(values) > 1 and "*" in values:
            text = f"if '*' is present, must not specify other {description}"
            field_errors.append(errors.field_invalid(f"{path}.{field}", values, text))
    for index, version in enumerate(versions):
        if not version:
            field_errors.append(errors.field_required(f"{path}.apiVersions[{index}]"))
    _validate_resources(list(rule.get("resources") or ()), f"{path}.resources", field_errors)
    common.validate_optional_enum(rule.get("scope"), SCOPES, f"{path}.scope", field_errors)


def _validate_resources(resources: list[str], path: str, field_errors: FieldErrors) -> None:
    if not resources:
        field_errors.append(errors.field_required(path))
    all_of: set[str] = set()
    wildcard_subresources: set[str] = set()
    has_plain_resource = False
    for index, text in enumerate(resources):
        field_path = f"{path}[{index}]"
        if not text:
            field_errors.append(errors.field_required(field_path))
            continue
        resource, slash, subresource = text.partition("/")
        if not slash:
            has_plain_resource = text != "*"
            continue
        if resource in all_of:
            message = f"if '{resource}/*' is present, must not specify {text}"
            field_errors.append(errors.field_invalid(field_path, text, message))
        if subresource in wildcard_subresources:
            message = f"if '*/{subresource}' is present, must not specify {text}"
            field_errors.append(errors.field_invalid(field_path, text, message))
        if subresource == "*":
            all_of.add(resource)
        if resource == "*":
            wildcard_subresources.add(subresource)
    if len(resources) > 1 and "*/*" in resources:
        message = "if '*/*' is present, must not specify other resources"
        field_errors.append(errors.field_invalid(path, resources, message))
    if "*" in resources and has_plain_resource:
        message = "if '*' is present, must not specify other resources without subresources"
        field_errors.append(errors.field_invalid(path, resources, message))


def _validate_review_versions(
    versions: Sequence[str], rules: ValidationOptions, path: str, field_errors: FieldErrors
) -> None:
    supported_versions = ", ".join(REVIEW_VERSIONS)
    if not versions:
        field_errors.append(errors.field_required(path, f"must specify one of {supported_versions}"))
        return
    seen: set[str] = set()
    for index, version in enumerate(versions):
        field_path = f"{path}[{index}]"
        if version in seen:
            field_errors.append(errors.field_invalid(field_path, version, "duplicate version"))
            continue
        seen.add(version)
        for message in validation_names.is_dns1035_label(version):
            field_errors.append(errors.field_invalid(field_path, version, message))
    if rules.known_review_version and not any(version in REVIEW_VERSIONS for version in versions):
        field_errors.append(
            errors.field_invalid(path, list(versions), f"must include at least one of {supported_versions}")
        )


# ---- where the webhook is


def validate_client_config(config: Object, path: str, field_errors: FieldErrors) -> None:
    validate_url_or_service(config, path, field_errors)
    bundle = config.get("caBundle")
    if bundle:
        try:
            base64.b64decode(bundle, validate=True)
        except binascii.Error, ValueError:
            field_errors.append(errors.field_invalid(f"{path}.caBundle", bundle, "must be base64"))


def validate_url_or_service(config: Object, path: str, field_errors: FieldErrors) -> None:
    """Requires exactly one of a URL and a Service reference."""
    url, service = config.get("url"), config.get("service")
    if (url is None) == (service is None):
        field_errors.append(errors.field_required(path, "exactly one of url or service is required"))
    elif url is not None:
        validate_webhook_url(url, f"{path}.url", field_errors)
    elif service is not None:
        validate_webhook_service(service, f"{path}.service", field_errors)


def validate_webhook_url(url: str, path: str, field_errors: FieldErrors) -> None:
    try:
        parts = urlsplit(url)
        host, user = parts.netloc.rpartition("@")[2], parts.netloc.rpartition("@")[0]
    except ValueError as error:
        field_errors.append(errors.field_required(path, f"url must be a valid URL: {error}{_URL_FORM}"))
        return
    if parts.scheme != "https":
        text = "'https' is the only allowed URL scheme" + _URL_FORM
        field_errors.append(errors.field_invalid(path, parts.scheme, text))
    if not host:
        field_errors.append(errors.field_invalid(path, "", "host must be specified" + _URL_FORM))
    if user:
        field_errors.append(errors.field_invalid(path, user, "user information is not permitted in the URL"))
    if parts.fragment:
        field_errors.append(
            errors.field_invalid(path, parts.fragment, "fragments are not permitted in the URL")
        )
    if parts.query:
        text = "query parameters are not permitted in the URL"
        field_errors.append(errors.field_invalid(path, parts.query, text))


def validate_webhook_service(service: Object, path: str, field_errors: FieldErrors) -> None:
    for field in ("name", "namespace"):
        if not service.get(field):
            field_errors.append(errors.field_required(f"{path}.{field}"))
    port = service.get("port")
    problems = validation_names.is_port_number(443 if port is None else port)
    if problems:
        text = "port is not valid: " + ", ".join(problems)
        field_errors.append(errors.field_invalid(f"{path}.port", port, text))
    url_path = service.get("path")
    if url_path:
        _validate_service_path(url_path, f"{path}.path", field_errors)


def _validate_service_path(url_path: str, path: str, field_errors: FieldErrors) -> None:
    if url_path == "/":
        return
    if url_path == "//":
        field_errors.append(errors.field_invalid(path, url_path, "segment[0] may not be empty"))
        return
    if not url_path.startswith("/"):
        field_errors.append(errors.field_invalid(path, url_path, "must start with a '/'"))
    relative_path = url_path.encode()[1:].decode(errors="replace")  # without the first byte, whatever it is
    for index, step in enumerate(relative_path.removesuffix("/").split("/")):
        if not step:
            field_errors.append(errors.field_invalid(path, url_path, f"segment[{index}] may not be empty"))
            continue
        for message in validation_names.is_dns1123_subdomain(step):
            field_errors.append(errors.field_invalid(path, url_path, f"segment[{index}]: {message}"))


# ---- conditions


def validate_match_conditions(
    conditions: Iterable[Any], rules: ValidationOptions, path: str, field_errors: FieldErrors
) -> None:
    condition_list = list(conditions)
    if len(condition_list) > MAX_CONDITIONS:
        field_errors.append(errors.field_too_many(path, len(condition_list), MAX_CONDITIONS))
    names: set[str] = set()
    for index, condition in enumerate(condition_list):
        field_path = f"{path}[{index}]"
        expression = (condition.get("expression") or "").strip()
        if not expression:
            field_errors.append(errors.field_required(f"{field_path}.expression"))
        elif expression not in rules.known_expressions:
            _validate_match_expression(expression, f"{field_path}.expression", field_errors)
        name = condition.get("name") or ""
        if not name:
            field_errors.append(errors.field_required(f"{field_path}.name"))
            continue
        common.validate_qualified_name(name, f"{field_path}.name", field_errors)
        if name in names:
            field_errors.append(errors.field_duplicate(f"{field_path}.name", name))
        names.add(name)


def _validate_match_expression(expression: str, path: str, field_errors: FieldErrors) -> None:
    try:
        admission.create_compiler(params=False).compile(expression, admission.CONDITION)
    except CompileError as error:
        field_errors.append(errors.field_invalid(path, expression, admission.compile_error_message(error)))
