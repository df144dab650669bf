"""Validation of flow schemas and priority levels.

Source: kubernetes/kubernetes pkg/apis/flowcontrol/validation/validation.go.
"""

from __future__ import annotations

import math

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_METHODS = ("ByNamespace", "ByUser")
_ZERO_SHARES = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares"
_VERBS = frozenset(
    ("get", "list", "create", "update", "delete", "deletecollection", "patch", "watch", "proxy")
)
_EXEMPT, _CATCH_ALL = "exempt", "catch-all"


def _everything(level: str, precedence: int, *groups: str) -> Object:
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
FIXED_SCHEMAS: dict[str, Object] = {
    _EXEMPT: _everything(_EXEMPT, 1, "system:masters"),
    _CATCH_ALL: {
        **_everything(_CATCH_ALL, 10000, "system:unauthenticated", "system:authenticated"),
        "distinguisherMethod": {"type": "ByUser"},
    },
}
FIXED_LEVELS: dict[str, Object] = {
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


def flow_schema(obj: Object) -> list[FieldError]:
    found: Found = []
    name = obj["metadata"].get("name", "")
    spec = obj.get("spec") or {}
    precedence = spec.get("matchingPrecedence") or 0
    path = "spec.matchingPrecedence"
    if precedence <= 0:
        found.append(errors.field_invalid(path, precedence, "must be a positive value"))
    if precedence > _MAX_PRECEDENCE:
        text = f"must not be greater than {_MAX_PRECEDENCE}"
        found.append(errors.field_invalid(path, precedence, text))
    if precedence == 1 and name != _EXEMPT:
        text = "only the schema named 'exempt' may have matchingPrecedence 1"
        found.append(errors.field_invalid(path, precedence, text))
    method = spec.get("distinguisherMethod")
    if method is not None and method.get("type") not in _METHODS:
        path = "spec.distinguisherMethod.type"
        shown = internal_types.to_internal("flowcontrol.FlowDistinguisherMethod", method)
        found.append(errors.field_not_supported(path, shown, _METHODS))
    level = (spec.get("priorityLevelConfiguration") or {}).get("name") or ""
    if level:
        common.subdomain(level, "spec.priorityLevelConfiguration.name", found)
    else:
        text = "must reference a priority level"
        found.append(errors.field_required("spec.priorityLevelConfiguration.name", text))
    for index, rule in enumerate(spec.get("rules") or ()):
        _rules(rule or {}, f"spec.rules[{index}]", found)
    if name in FIXED_SCHEMAS and spec != FIXED_SCHEMAS[name]:
        found.append(errors.field_invalid("spec", spec, f"spec of '{name}' must equal the fixed value"))
    _conditions(obj, found)
    return found


def status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    _conditions(new, found)
    return found


def _conditions(obj: Object, found: Found) -> None:
    seen: set[str] = set()
    for index, condition in enumerate((obj.get("status") or {}).get("conditions") or ()):
        path, kind = f"status.conditions[{index}].type", condition.get("type") or ""
        if kind in seen:
            found.append(errors.field_duplicate(path, kind))
        seen.add(kind)
        if not kind:
            found.append(errors.field_required(path))


def _rules(rule: Object, path: str, found: Found) -> None:
    subjects = rule.get("subjects") or []
    if not subjects:
        found.append(errors.field_required(f"{path}.subjects", "subjects must contain at least one value"))
    for index, subject in enumerate(subjects):
        _subject(subject or {}, f"{path}.subjects[{index}]", found)
    resource_rules, url_rules = rule.get("resourceRules") or [], rule.get("nonResourceRules") or []
    if not resource_rules and not url_rules:
        text = "at least one of resourceRules and nonResourceRules has to be non-empty"
        found.append(errors.field_required(path, text))
    for index, item in enumerate(resource_rules):
        _resource_rule(item or {}, f"{path}.resourceRules[{index}]", found)
    for index, item in enumerate(url_rules):
        _url_rule(item or {}, f"{path}.nonResourceRules[{index}]", found)


def _subject(subject: Object, path: str, found: Found) -> None:
    kind = subject.get("kind") or ""
    members = {"ServiceAccount": "serviceAccount", "User": "user", "Group": "group"}
    if kind not in members:
        found.append(errors.field_not_supported(f"{path}.kind", kind, sorted(members)))
        return
    own = members[kind]
    for other in members.values():
        if other != own and subject.get(other) is not None:
            text = f"{other} is forbidden when subject kind is not '{_kind_of(members, other)}'"
            found.append(errors.field_forbidden(f"{path}.{other}", text))
    value = subject.get(own)
    if value is None:
        text = f"{own} is required when subject kind is '{kind}'"
        found.append(errors.field_required(f"{path}.{own}", text))
        return
    if kind != "ServiceAccount":
        if not value.get("name"):
            found.append(errors.field_required(f"{path}.{own}.name"))
        return
    name, namespace = value.get("name") or "", value.get("namespace") or ""
    if not name:
        found.append(errors.field_required(f"{path}.{own}.name"))
    elif name != "*":
        common.subdomain(name, f"{path}.{own}.name", found)
    if not namespace:
        text = "must specify namespace for service account"
        found.append(errors.field_required(f"{path}.{own}.namespace", text))
    elif validation_names.is_dns1123_label(namespace):
        common.label(namespace, f"{path}.{own}.namespace", found)


def _kind_of(members: dict[str, str], member: str) -> str:
    return next(kind for kind, own in members.items() if own == member)


def _verbs(rule: Object, path: str, found: Found) -> None:
    verbs = rule.get("verbs") or []
    if not verbs:
        found.append(errors.field_required(f"{path}.verbs", "verbs must contain at least one value"))
    elif "*" in verbs:
        if len(verbs) > 1:
            text = "if '*' is present, must not specify other verbs"
            found.append(errors.field_invalid(f"{path}.verbs", verbs, text))
    elif not _VERBS.issuperset(verbs):
        found.append(errors.field_not_supported(f"{path}.verbs", verbs, sorted(_VERBS)))


def _check_wildcard_list(rule: Object, field: str, what: str, path: str, found: Found) -> None:
    values = rule.get(field) or []
    if not values:
        text = f"resource rules must supply at least one {what}"
        found.append(errors.field_required(f"{path}.{field}", text))
    elif len(values) > 1 and "*" in values:
        text = f"if '*' is present, must not specify other {_PLURALS[field]}"
        found.append(errors.field_invalid(f"{path}.{field}", values, text))


_PLURALS = {"apiGroups": "api groups", "resources": "resources"}


def _resource_rule(rule: Object, path: str, found: Found) -> None:
    _verbs(rule, path, found)
    _check_wildcard_list(rule, "apiGroups", "api group", path, found)
    _check_wildcard_list(rule, "resources", "resource", path, found)
    namespaces = rule.get("namespaces") or []
    if not namespaces and not rule.get("clusterScope"):
        text = "resource rules that are not cluster scoped must supply at least one namespace"
        found.append(errors.field_required(f"{path}.namespaces", text))
    elif "*" in namespaces:
        if len(namespaces) > 1:
            text = "if '*' is present, must not specify other namespaces"
            found.append(errors.field_invalid(f"{path}.namespaces", namespaces, text))
    else:
        for index, namespace in enumerate(namespaces):
            for problem in validation_names.is_dns1123_label(namespace):
                text = f"each member of this list must be '*' or a DNS-1123 label; {problem}"
                found.append(errors.field_invalid(f"{path}.namespaces[{index}]", namespace, text))


def _url_rule(rule: Object, path: str, found: Found) -> None:
    _verbs(rule, path, found)
    urls = rule.get("nonResourceURLs") or []
    if not urls:
        text = "nonResourceURLs must contain at least one value"
        found.append(errors.field_required(f"{path}.nonResourceURLs", text))
        return
    if "*" in urls:
        if len(urls) > 1:
            text = "if '*' is present, must not specify other non-resource URLs"
            found.append(errors.field_invalid(f"{path}.nonResourceURLs", urls, text))
        return
    for index, url in enumerate(urls):
        at = f"{path}.nonResourceURLs[{index}]"
        if not url:
            found.append(errors.field_invalid(at, url, "must not be empty"))
        elif not url.startswith("/"):
            found.append(errors.field_invalid(at, url, "must start with slash"))
        elif " " in url:
            found.append(errors.field_invalid(at, url, "must not contain white-space"))
        elif "//" in url:
            found.append(errors.field_invalid(at, url, "must not contain double slash"))
        elif "*" in url[:-1] or (url.endswith("*") and not url.endswith("/*")):
            text = "wildcard can only do suffix matching"
            found.append(errors.field_invalid(at, url, text))


def priority_level(obj: Object) -> list[FieldError]:
    found: Found = []
    metadata, spec = obj["metadata"], obj.get("spec") or {}
    name = metadata.get("name", "")
    if _ZERO_SHARES in (metadata.get("annotations") or {}):
        text = f"annotation '{_ZERO_SHARES}' is forbidden"
        found.append(errors.field_forbidden("metadata.annotations", text))
    kind, limited, exempt = spec.get("type") or "", spec.get("limited"), spec.get("exempt")
    if (name == _EXEMPT and kind != "Exempt") or (name != _EXEMPT and kind == "Exempt"):
        text = "must be 'Exempt' if and only if `name` is 'exempt'"
        found.append(errors.field_invalid("spec.type", kind, text))
    match kind:
        case "Exempt":
            if limited is not None:
                text = "must be nil if the type is not Limited"
                found.append(errors.field_forbidden("spec.limited", text))
            if exempt is not None:
                _shares(exempt, "spec.exempt", found)
                _percent(exempt.get("lendablePercent"), "spec.exempt.lendablePercent", found)
        case "Limited":
            if exempt is not None:
                text = "must be nil if the type is Limited"
                found.append(errors.field_forbidden("spec.exempt", text))
            if limited is None:
                text = "must not be empty when type is Limited"
                found.append(errors.field_required("spec.limited", text))
            else:
                _limited(limited, found)
        case _:
            for field, value in (("exempt", exempt), ("limited", limited)):
                if value is not None:
                    found.append(errors.field_forbidden(f"spec.{field}", ""))
            common.one_of(kind, ("Exempt", "Limited"), "spec.type", found)
            response = (limited or {}).get("limitResponse") or {}
            if response.get("type") != "Queue" and response.get("queuing") is not None:
                found.append(errors.field_forbidden("spec.limited.limitResponse.queuing", ""))
    if name in FIXED_LEVELS and spec != FIXED_LEVELS[name]:
        found.append(errors.field_invalid("spec", spec, f"spec of '{name}' must equal the fixed value"))
    _conditions(obj, found)
    return found


def _shares(holder: Object, path: str, found: Found) -> None:
    shares = holder.get("nominalConcurrencyShares")
    if shares is not None and shares < 0:
        text = "must be a non-negative integer"
        found.append(errors.field_invalid(f"{path}.nominalConcurrencyShares", shares, text))


def _percent(value: int | None, path: str, found: Found) -> None:
    if value is not None and not 0 <= value <= 100:
        text = "must be between 0 and 100, inclusive"
        found.append(errors.field_invalid(path, value, text))


def _limited(limited: Object, found: Found) -> None:
    _shares(limited, "spec.limited", found)
    response = limited.get("limitResponse") or {}
    path = "spec.limited.limitResponse"
    queuing = response.get("queuing")
    match response.get("type") or "":
        case "Reject":
            if queuing is not None:
                text = "must be nil if limited.limitResponse.type is not Limited"
                found.append(errors.field_forbidden(f"{path}.queuing", text))
        case "Queue":
            if queuing is None:
                text = "must not be empty if limited.limitResponse.type is Limited"
                found.append(errors.field_required(f"{path}.queuing", text))
            else:
                _queuing(queuing, f"{path}.queuing", found)
        case other:
            if queuing is not None:
                found.append(errors.field_forbidden(f"{path}.queuing", ""))
            common.one_of(other, ("Queue", "Reject"), f"{path}.type", found)
    _percent(limited.get("lendablePercent"), "spec.limited.lendablePercent", found)
    borrowing = limited.get("borrowingLimitPercent")
    if borrowing is not None and borrowing < 0:
        text = "if specified, must be a non-negative integer"
        found.append(errors.field_invalid("spec.limited.borrowingLimitPercent", borrowing, text))


def _queuing(queuing: Object, path: str, found: Found) -> None:
    limit, queues, hand = (
        int(queuing.get(field) or 0) for field in ("queueLengthLimit", "queues", "handSize")
    )
    if limit <= 0:
        found.append(errors.field_invalid(f"{path}.queueLengthLimit", limit, "must be positive"))
    if queues <= 0:
        found.append(errors.field_invalid(f"{path}.queues", queues, "must be positive"))
    elif queues > _MAX_QUEUES:
        text = f"must not be greater than {_MAX_QUEUES}"
        found.append(errors.field_invalid(f"{path}.queues", queues, text))
    if hand <= 0:
        found.append(errors.field_invalid(f"{path}.handSize", hand, "must be positive"))
    elif hand > queues:
        text = f"should not be greater than queues ({queues})"
        found.append(errors.field_invalid(f"{path}.handSize", hand, text))
    elif queues > 0 and _entropy(queues, hand) > _HASH_BITS:
        text = f"required entropy bits of deckSize {queues} and handSize {hand} should not be greater than "
        found.append(errors.field_invalid(f"{path}.handSize", hand, f"{text}{_HASH_BITS}"))


def _entropy(deck: int, hand: int) -> int:
    """Returns upstream's upper estimate of the hash bits that shuffle sharding needs."""
    return math.ceil(math.log2(deck) * hand)
