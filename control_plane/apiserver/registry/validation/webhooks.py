"""Validation of webhook configurations. Updates tolerate what older rules allowed.

Source: kubernetes/kubernetes pkg/apis/admissionregistration/validation, k8s.io/apiserver/pkg/util/webhook.
"""

from __future__ import annotations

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
from control_plane.apiserver.registry.validation.common import Found

OPERATIONS = ("*", "CONNECT", "CREATE", "DELETE", "UPDATE")
SCOPES = ("*", "Cluster", "Namespaced")
REVIEW_VERSIONS = ("v1", "v1beta1")
MAX_CONDITIONS = 64
_SIDE_EFFECTS = ("None", "NoneOnDryRun")
_OLD_SIDE_EFFECTS = ("None", "NoneOnDryRun", "Some", "Unknown")
_URL_FORM = "; desired format: https://host[/path]"


class Rules(msgspec.Struct, frozen=True):
    """The rules to enforce. An update is exempt from those that the stored object already violates."""

    no_side_effects: bool = True
    known_review_version: bool = True
    unique_names: bool = True
    selectors: bool = True
    conditions: bool = True
    #: Stored expressions are not compiled again, because an earlier release may have accepted more.
    known_expressions: frozenset[str] = frozenset()


def webhook_configuration(obj: Object) -> list[FieldError]:
    return _configuration(obj, Rules())


def webhook_configuration_update(new: Object, old: Object) -> list[FieldError]:
    before = _hooks(old)
    names = [hook.get("name") for hook in before]
    return _configuration(
        new,
        Rules(
            no_side_effects=all(hook.get("sideEffects") in _SIDE_EFFECTS for hook in before),
            known_review_version=all(
                not hook.get("admissionReviewVersions")
                or any(version in REVIEW_VERSIONS for version in hook["admissionReviewVersions"])
                for hook in before
            ),
            unique_names=len(set(names)) == len(names),
            selectors=not any(_selector_problems(hook, "") for hook in before),
            conditions=[hook.get("matchConditions") or [] for hook in _hooks(new)]
            != [hook.get("matchConditions") or [] for hook in before],
            known_expressions=frozenset(
                item.get("expression") or "" for hook in before for item in hook.get("matchConditions") or ()
            ),
        ),
    )


def _hooks(obj: Object) -> list[Object]:
    return list(obj.get("webhooks") or ())


def _configuration(obj: Object, rules: Rules) -> list[FieldError]:
    found: Found = []
    names: set[str] = set()
    for index, hook in enumerate(_hooks(obj)):
        path = f"webhooks[{index}]"
        _webhook(hook, rules, path, found)
        _review_versions(
            hook.get("admissionReviewVersions") or (), rules, f"{path}.admissionReviewVersions", found
        )
        name = hook.get("name") or ""
        if rules.unique_names and name:
            if name in names:
                found.append(errors.field_duplicate(f"{path}.name", name))
            names.add(name)
    return found


def _webhook(hook: Object, rules: Rules, path: str, found: Found) -> None:
    _qualified(hook.get("name") or "", f"{path}.name", found)
    for number, rule in enumerate(hook.get("rules") or ()):
        rule_with_operations(rule, f"{path}.rules[{number}]", found)
    for field, choices in (
        ("failurePolicy", ("Fail", "Ignore")),
        ("matchPolicy", ("Equivalent", "Exact")),
    ):
        common.optional_one_of(hook.get(field), choices, f"{path}.{field}", found)
    allowed = _SIDE_EFFECTS if rules.no_side_effects else _OLD_SIDE_EFFECTS
    side_effects = hook.get("sideEffects")
    if side_effects is None:
        text = f"must specify one of {', '.join(allowed)}"
        found.append(errors.field_required(f"{path}.sideEffects", text))
    elif side_effects not in allowed:
        found.append(errors.field_not_supported(f"{path}.sideEffects", side_effects, allowed))
    seconds = hook.get("timeoutSeconds")
    if seconds is not None and not 1 <= seconds <= 30:
        text = "the timeout value must be between 1 and 30 seconds"
        found.append(errors.field_invalid(f"{path}.timeoutSeconds", seconds, text))
    if rules.selectors:
        found += _selector_problems(hook, path)
    common.optional_one_of(
        hook.get("reinvocationPolicy"), ("IfNeeded", "Never"), f"{path}.reinvocationPolicy", found
    )
    client_config(hook.get("clientConfig") or {}, f"{path}.clientConfig", found)
    if rules.conditions:
        match_conditions(hook.get("matchConditions") or (), rules, f"{path}.matchConditions", found)


def _qualified(name: str, path: str, found: Found) -> None:
    """Requires a domain name with at least three segments.

    Source: k8s.io/apimachinery/pkg/util/validation (IsFullyQualifiedName).
    """
    if not name:
        found.append(errors.field_required(path))
        return
    for message in validation_names.is_dns1123_subdomain(name):
        found.append(errors.field_invalid(path, name, message))
        return
    if len(name.split(".")) < 3:
        text = "should be a domain with at least three segments separated by dots"
        found.append(errors.field_invalid(path, name, text))


def _selector_problems(hook: Object, path: str) -> list[FieldError]:
    found: Found = []
    for field in ("namespaceSelector", "objectSelector"):
        common.label_selector(hook.get(field), f"{path}.{field}", found)
    return found


# ---- rules


def rule_with_operations(rule: Object, path: str, found: Found) -> None:
    operations = list(rule.get("operations") or ())
    if not operations:
        found.append(errors.field_required(f"{path}.operations"))
    if len(operations) > 1 and "*" in operations:
        text = "if '*' is present, must not specify other operations"
        found.append(errors.field_invalid(f"{path}.operations", operations, text))
    for index, operation in enumerate(operations):
        if operation not in OPERATIONS:
            found.append(errors.field_not_supported(f"{path}.operations[{index}]", operation, OPERATIONS))
    groups, versions = list(rule.get("apiGroups") or ()), list(rule.get("apiVersions") or ())
    for field, values, what in (
        ("apiGroups", groups, "API groups"),
        ("apiVersions", versions, "API versions"),
    ):
        if not values:
            found.append(errors.field_required(f"{path}.{field}"))
        if len(values) > 1 and "*" in values:
            text = f"if '*' is present, must not specify other {what}"
            found.append(errors.field_invalid(f"{path}.{field}", values, text))
    for index, version in enumerate(versions):
        if not version:
            found.append(errors.field_required(f"{path}.apiVersions[{index}]"))
    _resources(list(rule.get("resources") or ()), f"{path}.resources", found)
    common.optional_one_of(rule.get("scope"), SCOPES, f"{path}.scope", found)


def _resources(resources: list[str], path: str, found: Found) -> None:
    if not resources:
        found.append(errors.field_required(path))
    all_of: set[str] = set()
    every: set[str] = set()
    plain = False
    for index, text in enumerate(resources):
        where = f"{path}[{index}]"
        if not text:
            found.append(errors.field_required(where))
            continue
        resource, slash, sub = text.partition("/")
        if not slash:
            plain = text != "*"
            continue
        if resource in all_of:
            message = f"if '{resource}/*' is present, must not specify {text}"
            found.append(errors.field_invalid(where, text, message))
        if sub in every:
            message = f"if '*/{sub}' is present, must not specify {text}"
            found.append(errors.field_invalid(where, text, message))
        if sub == "*":
            all_of.add(resource)
        if resource == "*":
            every.add(sub)
    if len(resources) > 1 and "*/*" in resources:
        message = "if '*/*' is present, must not specify other resources"
        found.append(errors.field_invalid(path, resources, message))
    if "*" in resources and plain:
        message = "if '*' is present, must not specify other resources without subresources"
        found.append(errors.field_invalid(path, resources, message))


def _review_versions(versions: Sequence[str], rules: Rules, path: str, found: Found) -> None:
    known = ", ".join(REVIEW_VERSIONS)
    if not versions:
        found.append(errors.field_required(path, f"must specify one of {known}"))
        return
    seen: set[str] = set()
    for index, version in enumerate(versions):
        where = f"{path}[{index}]"
        if version in seen:
            found.append(errors.field_invalid(where, version, "duplicate version"))
            continue
        seen.add(version)
        for message in validation_names.is_dns1035_label(version):
            found.append(errors.field_invalid(where, version, message))
    if rules.known_review_version and not any(version in REVIEW_VERSIONS for version in versions):
        found.append(errors.field_invalid(path, list(versions), f"must include at least one of {known}"))


# ---- where the webhook is


def client_config(config: Object, path: str, found: Found) -> None:
    address(config, path, found)
    bundle = config.get("caBundle")
    if bundle:
        try:
            base64.b64decode(bundle, validate=True)
        except (binascii.Error, ValueError):
            found.append(errors.field_invalid(f"{path}.caBundle", bundle, "must be base64"))


def address(config: Object, path: str, found: Found) -> None:
    """Requires exactly one of a URL and a Service reference."""
    url, service = config.get("url"), config.get("service")
    if (url is None) == (service is None):
        found.append(errors.field_required(path, "exactly one of url or service is required"))
    elif url is not None:
        webhook_url(url, f"{path}.url", found)
    elif service is not None:
        webhook_service(service, f"{path}.service", found)


def webhook_url(url: str, path: str, found: Found) -> None:
    try:
        parts = urlsplit(url)
        host, user = parts.netloc.rpartition("@")[2], parts.netloc.rpartition("@")[0]
    except ValueError as error:
        found.append(errors.field_required(path, f"url must be a valid URL: {error}{_URL_FORM}"))
        return
    if parts.scheme != "https":
        text = "'https' is the only allowed URL scheme" + _URL_FORM
        found.append(errors.field_invalid(path, parts.scheme, text))
    if not host:
        found.append(errors.field_invalid(path, "", "host must be specified" + _URL_FORM))
    if user:
        found.append(errors.field_invalid(path, user, "user information is not permitted in the URL"))
    if parts.fragment:
        found.append(errors.field_invalid(path, parts.fragment, "fragments are not permitted in the URL"))
    if parts.query:
        text = "query parameters are not permitted in the URL"
        found.append(errors.field_invalid(path, parts.query, text))


def webhook_service(service: Object, path: str, found: Found) -> None:
    for field in ("name", "namespace"):
        if not service.get(field):
            found.append(errors.field_required(f"{path}.{field}"))
    port = service.get("port")
    problems = validation_names.is_port_number(443 if port is None else port)
    if problems:
        text = "port is not valid: " + ", ".join(problems)
        found.append(errors.field_invalid(f"{path}.port", port, text))
    place = service.get("path")
    if place:
        _service_path(place, f"{path}.path", found)


def _service_path(place: str, path: str, found: Found) -> None:
    if place == "/":
        return
    if place == "//":
        found.append(errors.field_invalid(path, place, "segment[0] may not be empty"))
        return
    if not place.startswith("/"):
        found.append(errors.field_invalid(path, place, "must start with a '/'"))
    rest = place.encode()[1:].decode(errors="replace")  # without the first byte, whatever it is
    for index, step in enumerate(rest.removesuffix("/").split("/")):
        if not step:
            found.append(errors.field_invalid(path, place, f"segment[{index}] may not be empty"))
            continue
        for message in validation_names.is_dns1123_subdomain(step):
            found.append(errors.field_invalid(path, place, f"segment[{index}]: {message}"))


# ---- conditions


def match_conditions(conditions: Iterable[Any], rules: Rules, path: str, found: Found) -> None:
    listed = list(conditions)
    if len(listed) > MAX_CONDITIONS:
        found.append(errors.field_too_many(path, len(listed), MAX_CONDITIONS))
    names: set[str] = set()
    for index, condition in enumerate(listed):
        where = f"{path}[{index}]"
        expression = (condition.get("expression") or "").strip()
        if not expression:
            found.append(errors.field_required(f"{where}.expression"))
        elif expression not in rules.known_expressions:
            _expression(expression, f"{where}.expression", found)
        name = condition.get("name") or ""
        if not name:
            found.append(errors.field_required(f"{where}.name"))
            continue
        common.qualified_name(name, f"{where}.name", found)
        if name in names:
            found.append(errors.field_duplicate(f"{where}.name", name))
        names.add(name)


def _expression(expression: str, path: str, found: Found) -> None:
    # CEL is imported on demand, because it takes memory and few configurations use it.
    from control_plane.lib.cel import admission
    from control_plane.lib.cel.errors import CompileError

    try:
        admission.compiler(params=False).compile(expression, admission.CONDITION)
    except CompileError as error:
        found.append(errors.field_invalid(path, expression, admission.problem(error)))
