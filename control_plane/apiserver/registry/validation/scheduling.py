"""Validation of affinity, tolerations, taints and topology spread constraints.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateAffinity, ValidateTolerations,
validateTopologySpreadConstraints).
"""

from __future__ import annotations

from control_plane.api import errors, go_numbers, internal_types, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")


def _node_requirement(requirement: Object, path: str, found: Found, any_value: bool) -> None:
    operator, values = requirement.get("operator") or "", requirement.get("values") or ()
    if operator in ("In", "NotIn"):
        if not values:
            text = "must be specified when `operator` is 'In' or 'NotIn'"
            found.append(errors.field_required(f"{path}.values", text))
    elif operator in ("Exists", "DoesNotExist"):
        if values:
            text = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
            found.append(errors.field_forbidden(f"{path}.values", text))
    elif operator in ("Gt", "Lt"):
        if len(values) != 1:
            text = "must be specified single value when `operator` is 'Lt' or 'Gt'"
            found.append(errors.field_required(f"{path}.values", text))
    else:
        found.append(errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator"))
    common.qualified_name(requirement.get("key") or "", f"{path}.key", found)
    for index, value in enumerate(() if any_value else values):
        for message in validation_names.is_label_value(value):
            found.append(errors.field_invalid(f"{path}.values[{index}]", value, message))


def _node_term(term: Object, path: str, found: Found, *, any_value: bool = False) -> None:
    """Validates a node selector term. ``any_value`` allows invalid label values in preferred terms."""
    for index, requirement in enumerate(term.get("matchExpressions") or ()):
        _node_requirement(requirement, f"{path}.matchExpressions[{index}]", found, any_value)
    for index, requirement in enumerate(term.get("matchFields") or ()):
        base = f"{path}.matchFields[{index}]"
        operator, values = requirement.get("operator") or "", requirement.get("values") or ()
        if operator in ("In", "NotIn"):
            if len(values) != 1:
                text = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector"
                found.append(errors.field_required(f"{base}.values", text))
        else:
            found.append(errors.field_invalid(f"{base}.operator", operator, "not a valid selector operator"))
        if requirement.get("key") != "metadata.name":
            text = "not a valid field selector key"
            found.append(errors.field_invalid(f"{base}.key", requirement.get("key") or "", text))
            continue
        for number, value in enumerate(values):
            common.subdomain(value, f"{base}.values[{number}]", found)


def validate_node_selector(selector: Object, path: str, found: Found) -> None:
    terms = selector.get("nodeSelectorTerms") or ()
    if not terms:
        text = "must have at least one node selector term"
        found.append(errors.field_required(f"{path}.nodeSelectorTerms", text))
    for index, term in enumerate(terms):
        _node_term(term, f"{path}.nodeSelectorTerms[{index}]", found)


def _weight(weight: object, path: str, found: Found) -> None:
    if not isinstance(weight, int) or not 1 <= weight <= 100:
        found.append(errors.field_invalid(f"{path}.weight", weight or 0, "must be in the range 1-100"))


def _pod_term(term: Object, path: str, found: Found) -> None:
    common.label_selector(term.get("labelSelector"), f"{path}.labelSelector", found)
    common.label_selector(term.get("namespaceSelector"), f"{path}.namespaceSelector", found)
    for name in term.get("namespaces") or ():
        common.label(name, f"{path}.namespace", found)
    _label_keys(term, path, found)
    key = term.get("topologyKey") or ""
    if not key:
        found.append(errors.field_required(f"{path}.topologyKey", "can not be empty"))
    common.qualified_name(key, f"{path}.topologyKey", found)


def _label_keys(term: Object, path: str, found: Found) -> None:
    """Validates ``matchLabelKeys`` and ``mismatchLabelKeys``, which are merged into the selector.

    Source: ValidateMatchLabelKeysAndMismatchLabelKeys.
    """
    same, others, selector = (
        term.get(name) or () for name in ("matchLabelKeys", "mismatchLabelKeys", "labelSelector")
    )
    for field, keys in (("matchLabelKeys", same), ("mismatchLabelKeys", others)):
        if keys and term.get("labelSelector") is None:
            text = "must not be specified when labelSelector is not set"
            found.append(errors.field_forbidden(f"{path}.{field}", text))
            continue
        for index, key in enumerate(keys):
            common.qualified_name(key, f"{path}.{field}[{index}]", found)
    if same and selector:
        # The server itself adds one expression for each key.
        seen = set(selector.get("matchLabels") or ())
        for expression in selector.get("matchExpressions") or ():
            key = expression.get("key") or ""
            if key in same and key in seen:
                text = "exists in both matchLabelKeys and labelSelector"
                found.append(errors.field_invalid(f"{path}[{same.index(key)}]", key, text))
            seen.add(key)
    for index, key in enumerate(same):
        if key in others:
            text = "exists in both matchLabelKeys and mismatchLabelKeys"
            found.append(errors.field_invalid(f"{path}.matchLabelKeys[{index}]", key, text))


def validate_affinity(affinity: Object, path: str, found: Found) -> None:
    node = affinity.get("nodeAffinity")
    if node:
        base = f"{path}.nodeAffinity"
        if node.get(_REQUIRED) is not None:
            validate_node_selector(node[_REQUIRED], f"{base}.{_REQUIRED}", found)
        for index, item in enumerate(node.get(_PREFERRED) or ()):
            _weight(item.get("weight"), f"{base}.{_PREFERRED}[{index}]", found)
            preference = f"{base}.{_PREFERRED}[{index}].preference"
            _node_term(item.get("preference") or {}, preference, found, any_value=True)
    for name in ("podAffinity", "podAntiAffinity"):
        part = affinity.get(name)
        if not part:
            continue
        base = f"{path}.{name}"
        for index, term in enumerate(part.get(_REQUIRED) or ()):
            _pod_term(term, f"{base}.{_REQUIRED}[{index}]", found)
        for index, item in enumerate(part.get(_PREFERRED) or ()):
            _weight(item.get("weight"), f"{base}.{_PREFERRED}[{index}]", found)
            term_path = f"{base}.{_PREFERRED}[{index}].podAffinityTerm"
            _pod_term(item.get("podAffinityTerm") or {}, term_path, found)


def validate_tolerations(tolerations: list[Object], path: str, found: Found) -> None:
    for index, toleration in enumerate(tolerations):
        key, operator = toleration.get("key"), toleration.get("operator") or ""
        effect = toleration.get("effect") or ""
        base = f"{path}[{index}]"
        if key and common.qualified_name_problems(key):
            common.qualified_name(key, f"{base}.key", found)
        if not key and operator != "Exists":
            text = 'operator must be Exists when `key` is empty, which means "match all values and all keys"'
            found.append(errors.field_invalid(f"{base}.operator", operator, text))
        if toleration.get("tolerationSeconds") is not None and effect != "NoExecute":
            text = "effect must be 'NoExecute' when `tolerationSeconds` is set"
            found.append(errors.field_invalid(f"{base}.effect", effect, text))
        _tolerated_value(operator, toleration.get("value") or "", base, found)
        if effect and effect not in _EFFECTS:
            found.append(errors.field_not_supported(f"{base}.effect", effect, _EFFECTS))


def _tolerated_value(operator: str, value: str, path: str, found: Found) -> None:
    if operator in ("", "Equal"):
        problems = validation_names.is_label_value(value) if value else []
        if problems:
            found.append(errors.field_invalid(f"{path}.operator", value, ";".join(problems)))
    elif operator == "Exists":
        if value:
            text = "value must be empty when `operator` is 'Exists'"
            found.append(errors.field_invalid(f"{path}.operator", value, text))
    elif operator in ("Gt", "Lt"):
        for message in validation_names.is_decimal_integer(value):
            found.append(errors.field_invalid(f"{path}.value", value, message))
        try:
            go_numbers.parse(value)
        except ValueError as error:
            found.append(errors.field_invalid(f"{path}.value", value, str(error)))
    else:
        found.append(errors.field_not_supported(f"{path}.operator", operator, ("Equal", "Exists")))


def validate_topology_spread(constraints: list[Object], path: str, found: Found) -> None:
    pairs = [(item.get("topologyKey") or "", item.get("whenUnsatisfiable") or "") for item in constraints]
    last = {pair: index for index, pair in enumerate(pairs)}
    for index, constraint in enumerate(constraints):
        base = f"{path}[{index}]"
        skew, (key, action) = constraint.get("maxSkew") or 0, pairs[index]
        if skew <= 0:
            found.append(errors.field_invalid(f"{base}.maxSkew", skew, _POSITIVE))
        if not key:
            found.append(errors.field_required(f"{base}.topologyKey", "can not be empty"))
        if action not in _ACTIONS:
            found.append(errors.field_not_supported(f"{base}.whenUnsatisfiable", action, _ACTIONS))
        if last[pairs[index]] != index:
            pair = f"{{{key}, {action}}}"
            found.append(errors.field_duplicate(f"{base}.{{topologyKey, whenUnsatisfiable}}", pair))
        _minimum(constraint.get("minDomains"), action, f"{base}.minDomains", found)
        for field in ("nodeAffinityPolicy", "nodeTaintsPolicy"):
            common.optional_one_of(constraint.get(field), ("Honor", "Ignore"), f"{base}.{field}", found)
        _label_keys(constraint, base, found)
        common.label_selector(constraint.get("labelSelector"), f"{base}.labelSelector", found)


_POSITIVE = "must be greater than zero"
_ACTIONS = ("DoNotSchedule", "ScheduleAnyway")


def _minimum(number: int | None, action: str, path: str, found: Found) -> None:
    if number is None:
        return
    if number <= 0:
        found.append(errors.field_invalid(path, number, _POSITIVE))
    if action != "DoNotSchedule":
        text = f"can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
        found.append(errors.field_invalid(path, number, text))


def validate_taints(taints: list[Object], path: str, found: Found) -> None:
    seen: set[tuple[str, str]] = set()
    for index, taint in enumerate(taints):
        base = f"{path}[{index}]"
        key, value, effect = taint.get("key") or "", taint.get("value") or "", taint.get("effect") or ""
        common.qualified_name(key, f"{base}.key", found)
        problems = validation_names.is_label_value(value)
        if problems:
            found.append(errors.field_invalid(f"{base}.value", value, ";".join(problems)))
        if effect not in _EFFECTS:
            if effect:
                found.append(errors.field_not_supported(f"{base}.effect", effect, _EFFECTS))
            else:
                found.append(errors.field_required(f"{base}.effect"))
        if (key, effect) in seen:
            duplicate = errors.field_duplicate(base, internal_types.to_internal("core.Taint", taint))
            text = "taints must be unique by key and effect pair"
            found.append(errors.FieldError(duplicate.reason, base, f"{duplicate.message}: {text}"))
        seen.add((key, effect))
