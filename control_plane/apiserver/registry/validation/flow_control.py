"""Validation of flow schemas and priority levels.

Source: kubernetes/kubernetes pkg/apis/flowcontrol/validation/validation.go.
"""

import math

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_METHODS = ("ByNamespace", "ByUser")
_ZERO_SHARES = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares"
_VERBS = frozenset(
    ("get", "list", "create", "update", "delete", "deletecollection", "patch", "watch", "proxy")
)
_EXEMPT, _CATCH_ALL = "exempt", "catch-all"


def _match_all_flow_schema_spec(level: str, precedence: int, *groups: str) -> Object:
    return {
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [
            {
                "subjects": [{"kind": "Group", "group": {"name": group}} for group in groups],
                "resourceRules": [
                    {
                        "verbs": ["*"],
                        "apiGroups": ["*"],
                        "resources": ["*"],
                        "clusterScope": True,
                        "namespaces": ["*"],
                    }
                ],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
            }
        ],
    }


#: The specifications of the mandatory objects, which nobody may change.
MANDATORY_FLOW_SCHEMAS: dict[str, Object] = {
    _EXEMPT: _match_all_flow_schema_spec(_EXEMPT, 1, "system:masters"),
    _CATCH_ALL: {
        **_match_all_flow_schema_spec(_CATCH_ALL, 10000, "system:unauthenticated", "system:authenticated"),
        "distinguisherMethod": {"type": "ByUser"},
    },
}
MANDATORY_PRIORITY_LEVELS: dict[str, Object] = {
    _CATCH_ALL: {
        "type": "Limited",
        "limited": {
            "nominalConcurrencyShares": 5,
            "limitResponse": {"type": "Reject"},
            "lendablePercent": 0,
        },
    },
}
_MAX_QUEUES = 10_000_000
#: Bits that a deck and hand size may use of a 64-bit hash.
_HASH_BITS = 60
_MAX_PRECEDENCE = 10_000


def validate_flow_schema(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    name = obj["metadata"].get("name", "")
    spec = obj.get("spec") or {}
    precedence = spec.get("matchingPrecedence") or 0
    path = "spec.matchingPrecedence"
    if precedence <= 0:
        field_errors.append(errors.field_invalid(path, precedence, "must be a positive value"))
    if precedence > _MAX_PRECEDENCE:
        text = f"must not be greater than {_MAX_PRECEDENCE}"
        field_errors.append(errors.field_invalid(path, precedence, text))
    if precedence == 1 and name != _EXEMPT:
        text = "only the schema named 'exempt' may have matchingPrecedence 1"
        field_errors.append(errors.field_invalid(path, precedence, text))
    method = spec.get("distinguisherMethod")
    if method is not None and method.get("type") not in _METHODS:
        path = "spec.distinguisherMethod.type"
        bad_value = internal_types.to_internal_type("flowcontrol.FlowDistinguisherMethod", method)
        field_errors.append(errors.field_not_supported(path, bad_value, _METHODS))
    level = (spec.get("priorityLevelConfiguration") or {}).get("name") or ""
    if level:
        common.validate_dns_subdomain(level, "spec.priorityLevelConfiguration.name", field_errors)
    else:
        text = "must reference a priority level"
        field_errors.append(errors.field_required("spec.priorityLevelConfiguration.name", text))
    for index, rule in enumerate(spec.get("rules") or ()):
        _validate_policy_rules(rule or {}, f"spec.rules[{index}]", field_errors)
    if name in MANDATORY_FLOW_SCHEMAS and spec != MANDATORY_FLOW_SCHEMAS[name]:
        field_errors.append(
            errors.field_invalid("spec", spec, f"spec of '{name}' must equal the fixed value")
        )
    _validate_conditions(obj, field_errors)
    return field_errors


def validate_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_conditions(new, field_errors)
    return field_errors


def _validate_conditions(obj: Object, field_errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, condition in enumerate((obj.get("status") or {}).get("conditions") or ()):
        path, condition_type = f"status.conditions[{index}].type", condition.get("type") or ""
        if condition_type in seen:
            field_errors.append(errors.field_duplicate(path, condition_type))
        seen.add(condition_type)
        if not condition_type:
            field_errors.append(errors.field_required(path))


def _validate_policy_rules(rule: Object, path: str, field_errors: FieldErrors) -> None:
    subjects = rule.get("subjects") or []
    if not subjects:
        field_errors.append(
            errors.field_required(f"{path}.subjects", "subjects must contain at least one value")
        )
    for index, subject in enumerate(subjects):
        _validate_subject(subject or {}, f"{path}.subjects[{index}]", field_errors)
    resource_rules, url_rules = rule.get("resourceRules") or [], rule.get("nonResourceRules") or []
    if not resource_rules and not url_rules:
        text = "at least one of resourceRules and nonResourceRules has to be non-empty"
        field_errors.append(errors.field_required(path, text))
    for index, item in enumerate(resource_rules):
        _validate_resource_rule(item or {}, f"{path}.resourceRules[{index}]", field_errors)
    for index, item in enumerate(url_rules):
        _validate_non_resource_rule(item or {}, f"{path}.nonResourceRules[{index}]", field_errors)


def _validate_subject(subject: Object, path: str, field_errors: FieldErrors) -> None:
    kind = subject.get("kind") or ""
    members = {"ServiceAccount": "serviceAccount", "User": "user", "Group": "group"}
    if kind not in members:
        field_errors.append(errors.field_not_supported(f"{path}.kind", kind, sorted(members)))
        return
    member = members[kind]
    for other_member in members.values():
        if other_member != member and subject.get(other_member) is not None:
            text = (
                f"{other_member} is forbidden when subject kind is not "
                f"'{_subject_kind_for_field(members, other_member)}'"
            )
            field_errors.append(errors.field_forbidden(f"{path}.{other_member}", text))
    value = subject.get(member)
    if value is None:
        text = f"{member} is required when subject kind is '{kind}'"
        field_errors.append(errors.field_required(f"{path}.{member}", text))
        return
    if kind != "ServiceAccount":
        if not value.get("name"):
            field_errors.append(errors.field_required(f"{path}.{member}.name"))
        return
    name, namespace = value.get("name") or "", value.get("namespace") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.{member}.name"))
    elif name != "*":
        common.validate_dns_subdomain(name, f"{path}.{member}.name", field_errors)
    if not namespace:
        text = "must specify namespace for service account"
        field_errors.append(errors.field_required(f"{path}.{member}.namespace", text))
    elif validation_names.is_dns1123_label(namespace):
        common.validate_dns_label(namespace, f"{path}.{member}.namespace", field_errors)


def _subject_kind_for_field(members: dict[str, str], member: str) -> str:
    return next(kind for kind, field_name in members.items() if field_name == member)


def _validate_verbs(rule: Object, path: str, field_errors: FieldErrors) -> None:
    verbs = rule.get("verbs") or []
    if not verbs:
        field_errors.append(errors.field_required(f"{path}.verbs", "verbs must contain at least one value"))
    elif "*" in verbs:
        if len(verbs) > 1:
            text = "if '*' is present, must not specify other verbs"
            field_errors.append(errors.field_invalid(f"{path}.verbs", verbs, text))
    elif not _VERBS.issuperset(verbs):
        field_errors.append(errors.field_not_supported(f"{path}.verbs", verbs, sorted(_VERBS)))


def _validate_wildcard_list(
    rule: Object, field: str, noun: str, path: str, field_errors: FieldErrors
) -> None:
    values = rule.get(field) or []
    if not values:
        text = f"resource rules must supply at least one {noun}"
        field_errors.append(errors.field_required(f"{path}.{field}", text))
    elif len(values) > 1 and "*" in values:
        text = f"if '*' is present, must not specify other {_PLURALS[field]}"
        field_errors.append(errors.field_invalid(f"{path}.{field}", values, text))


_PLURALS = {"apiGroups": "api groups", "resources": "resources"}


def _validate_resource_rule(rule: Object, path: str, field_errors: FieldErrors) -> None:
    _validate_verbs(rule, path, field_errors)
    _validate_wildcard_list(rule, "apiGroups", "api group", path, field_errors)
    _validate_wildcard_list(rule, "resources", "resource", path, field_errors)
    namespaces = rule.get("namespaces") or []
    if not namespaces and not rule.get("clusterScope"):
        text = "resource rules that are not cluster scoped must supply at least one namespace"
        field_errors.append(errors.field_required(f"{path}.namespaces", text))
    elif "*" in namespaces:
        if len(namespaces) > 1:
            text = "if '*' is present, must not specify other namespaces"
            field_errors.append(errors.field_invalid(f"{path}.namespaces", namespaces, text))
    else:
        for index, namespace in enumerate(namespaces):
            for problem in validation_names.is_dns1123_label(namespace):
                text = f"each member of this list must be '*' or a DNS-1123 label; {problem}"
                field_errors.append(errors.field_invalid(f"{path}.namespaces[{index}]", namespace, text))


def _validate_non_resource_rule(rule: Object, path: str, field_errors: FieldErrors) -> None:
    _validate_verbs(rule, path, field_errors)
    urls = rule.get("nonResourceURLs") or []
    if not urls:
        text = "nonResourceURLs must contain at least one value"
        field_errors.append(errors.field_required(f"{path}.nonResourceURLs", text))
        return
    if "*" in urls:
        if len(urls) > 1:
            text = "if '*' is present, must not specify other non-resource URLs"
            field_errors.append(errors.field_invalid(f"{path}.nonResourceURLs", urls, text))
        return
    for index, url in enumerate(urls):
        item_path = f"{path}.nonResourceURLs[{index}]"
        if not url:
            field_errors.append(errors.field_invalid(item_path, url, "must not be empty"))
        elif not url.startswith("/"):
            field_errors.append(errors.field_invalid(item_path, url, "must start with slash"))
        elif " " in url:
            field_errors.append(errors.field_invalid(item_path, url, "must not contain white-space"))
        elif "//" in url:
            field_errors.append(errors.field_invalid(item_path, url, "must not contain double slash"))
        elif "*" in url[:-1] or (url.endswith("*") and not url.endswith("/*")):
            text = "wildcard can only do suffix matching"
            field_errors.append(errors.field_invalid(item_path, url, text))


def validate_priority_level(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    metadata, spec = obj["metadata"], obj.get("spec") or {}
    name = metadata.get("name", "")
    if _ZERO_SHARES in (metadata.get("annotations") or {}):
        text = f"annotation '{_ZERO_SHARES}' is forbidden"
        field_errors.append(errors.field_forbidden("metadata.annotations", text))
    level_type, limited_config, exempt_config = (
        spec.get("type") or "",
        spec.get("limited"),
        spec.get("exempt"),
    )
    if (name == _EXEMPT and level_type != "Exempt") or (name != _EXEMPT and level_type == "Exempt"):
        text = "must be 'Exempt' if and only if `name` is 'exempt'"
        field_errors.append(errors.field_invalid("spec.type", level_type, text))
    match level_type:
        case "Exempt":
            if limited_config is not None:
                text = "must be nil if the type is not Limited"
                field_errors.append(errors.field_forbidden("spec.limited", text))
            if exempt_config is not None:
                _validate_concurrency_shares(exempt_config, "spec.exempt", field_errors)
                _validate_percent(
                    exempt_config.get("lendablePercent"), "spec.exempt.lendablePercent", field_errors
                )
        case "Limited":
            if exempt_config is not None:
                text = "must be nil if the type is Limited"
                field_errors.append(errors.field_forbidden("spec.exempt", text))
            if limited_config is None:
                text = "must not be empty when type is Limited"
                field_errors.append(errors.field_required("spec.limited", text))
            else:
                _validate_limited_config(limited_config, field_errors)
        case _:
            for field, value in (("exempt", exempt_config), ("limited", limited_config)):
                if value is not None:
                    field_errors.append(errors.field_forbidden(f"spec.{field}", ""))
            common.validate_required_enum(level_type, ("Exempt", "Limited"), "spec.type", field_errors)
            response = (limited_config or {}).get("limitResponse") or {}
            if response.get("type") != "Queue" and response.get("queuing") is not None:
                field_errors.append(errors.field_forbidden("spec.limited.limitResponse.queuing", ""))
    if name in MANDATORY_PRIORITY_LEVELS and spec != MANDATORY_PRIORITY_LEVELS[name]:
        field_errors.append(
            errors.field_invalid("spec", spec, f"spec of '{name}' must equal the fixed value")
        )
    _validate_conditions(obj, field_errors)
    return field_errors


def _validate_concurrency_shares(parent: Object, path: str, field_errors: FieldErrors) -> None:
    concurrency_shares = parent.get("nominalConcurrencyShares")
    if concurrency_shares is not None and concurrency_shares < 0:
        text = "must be a non-negative integer"
        field_errors.append(
            errors.field_invalid(f"{path}.nominalConcurrencyShares", concurrency_shares, text)
        )


def _validate_percent(value: int | None, path: str, field_errors: FieldErrors) -> None:
    if value is not None and not 0 <= value <= 100:
        text = "must be between 0 and 100, inclusive"
        field_errors.append(errors.field_invalid(path, value, text))


def _validate_limited_config(limited_config: Object, field_errors: FieldErrors) -> None:
    _validate_concurrency_shares(limited_config, "spec.limited", field_errors)
    response = limited_config.get("limitResponse") or {}
    path = "spec.limited.limitResponse"
    queuing_config = response.get("queuing")
    match response.get("type") or "":
        case "Reject":
            if queuing_config is not None:
                text = "must be nil if limited.limitResponse.type is not Limited"
                field_errors.append(errors.field_forbidden(f"{path}.queuing", text))
        case "Queue":
            if queuing_config is None:
                text = "must not be empty if limited.limitResponse.type is Limited"
                field_errors.append(errors.field_required(f"{path}.queuing", text))
            else:
                _validate_queuing_config(queuing_config, f"{path}.queuing", field_errors)
        case response_type:
            if queuing_config is not None:
                field_errors.append(errors.field_forbidden(f"{path}.queuing", ""))
            common.validate_required_enum(response_type, ("Queue", "Reject"), f"{path}.type", field_errors)
    _validate_percent(limited_config.get("lendablePercent"), "spec.limited.lendablePercent", field_errors)
    borrowing_percent = limited_config.get("borrowingLimitPercent")
    if borrowing_percent is not None and borrowing_percent < 0:
        text = "if specified, must be a non-negative integer"
        field_errors.append(
            errors.field_invalid("spec.limited.borrowingLimitPercent", borrowing_percent, text)
        )


def _validate_queuing_config(queuing_config: Object, path: str, field_errors: FieldErrors) -> None:
    limit, queues, hand_size = (
        int(queuing_config.get(field) or 0) for field in ("queueLengthLimit", "queues", "handSize")
    )
    if limit <= 0:
        field_errors.append(errors.field_invalid(f"{path}.queueLengthLimit", limit, "must be positive"))
    if queues <= 0:
        field_errors.append(errors.field_invalid(f"{path}.queues", queues, "must be positive"))
    elif queues > _MAX_QUEUES:
        text = f"must not be greater than {_MAX_QUEUES}"
        field_errors.append(errors.field_invalid(f"{path}.queues", queues, text))
    if hand_size <= 0:
        field_errors.append(errors.field_invalid(f"{path}.handSize", hand_size, "must be positive"))
    elif hand_size > queues:
        text = f"should not be greater than queues ({queues})"
        field_errors.append(errors.field_invalid(f"{path}.handSize", hand_size, text))
    elif queues > 0 and _required_entropy_bits(queues, hand_size) > _HASH_BITS:
        text = (
            f"required entropy bits of deckSize {queues} and handSize {hand_size} should not be greater than "
        )
        field_errors.append(errors.field_invalid(f"{path}.handSize", hand_size, f"{text}{_HASH_BITS}"))


def _required_entropy_bits(deck_size: int, hand_size: int) -> int:
    """Returns upstream's upper estimate of the hash bits that shuffle sharding needs."""
    return math.ceil(math.log2(deck_size) * hand_size)
