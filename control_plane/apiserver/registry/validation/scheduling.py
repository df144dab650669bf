"""Validation of affinity, tolerations, taints and topology spread constraints.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateAffinity, ValidateTolerations,
validateTopologySpreadConstraints).
"""

from control_plane.api import errors, go_numbers, internal_types, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")


def _validate_node_selector_requirement(
    requirement: Object, path: str, field_errors: FieldErrors, any_value: bool
) -> None:
    operator, values = requirement.get("operator") or "", requirement.get("values") or ()
    if operator in ("In", "NotIn"):
        if not values:
            text = "must be specified when `operator` is 'In' or 'NotIn'"
            field_errors.append(errors.field_required(f"{path}.values", text))
    elif operator in ("Exists", "DoesNotExist"):
        if values:
            text = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
            field_errors.append(errors.field_forbidden(f"{path}.values", text))
    elif operator in ("Gt", "Lt"):
        if len(values) != 1:
            text = "must be specified single value when `operator` is 'Lt' or 'Gt'"
            field_errors.append(errors.field_required(f"{path}.values", text))
    else:
        field_errors.append(
            errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator")
        )
    common.validate_qualified_name(requirement.get("key") or "", f"{path}.key", field_errors)
    for index, value in enumerate(() if any_value else values):
        for message in validation_names.is_label_value(value):
            field_errors.append(errors.field_invalid(f"{path}.values[{index}]", value, message))


def _validate_node_selector_term(
    term: Object, path: str, field_errors: FieldErrors, *, any_value: bool = False
) -> None:
    """Validates a node selector term. ``any_value`` allows invalid label values in preferred terms."""
    for index, requirement in enumerate(term.get("matchExpressions") or ()):
        _validate_node_selector_requirement(
            requirement, f"{path}.matchExpressions[{index}]", field_errors, any_value
        )
    for index, requirement in enumerate(term.get("matchFields") or ()):
        item_path = f"{path}.matchFields[{index}]"
        operator, values = requirement.get("operator") or "", requirement.get("values") or ()
        if operator in ("In", "NotIn"):
            if len(values) != 1:
                text = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector"
                field_errors.append(errors.field_required(f"{item_path}.values", text))
        else:
            field_errors.append(
                errors.field_invalid(f"{item_path}.operator", operator, "not a valid selector operator")
            )
        if requirement.get("key") != "metadata.name":
            text = "not a valid field selector key"
            field_errors.append(errors.field_invalid(f"{item_path}.key", requirement.get("key") or "", text))
            continue
        for number, value in enumerate(values):
            common.validate_dns_subdomain(value, f"{item_path}.values[{number}]", field_errors)


def validate_node_selector(selector: Object, path: str, field_errors: FieldErrors) -> None:
    terms = selector.get("nodeSelectorTerms") or ()
    if not terms:
        text = "must have at least one node selector term"
        field_errors.append(errors.field_required(f"{path}.nodeSelectorTerms", text))
    for index, term in enumerate(terms):
        _validate_node_selector_term(term, f"{path}.nodeSelectorTerms[{index}]", field_errors)


def _validate_weight(weight: object, path: str, field_errors: FieldErrors) -> None:
    if not isinstance(weight, int) or not 1 <= weight <= 100:
        field_errors.append(errors.field_invalid(f"{path}.weight", weight or 0, "must be in the range 1-100"))


def _validate_pod_affinity_term(term: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_label_selector(term.get("labelSelector"), f"{path}.labelSelector", field_errors)
    common.validate_label_selector(term.get("namespaceSelector"), f"{path}.namespaceSelector", field_errors)
    for name in term.get("namespaces") or ():
        common.validate_dns_label(name, f"{path}.namespace", field_errors)
    _validate_match_label_keys(term, path, field_errors)
    key = term.get("topologyKey") or ""
    if not key:
        field_errors.append(errors.field_required(f"{path}.topologyKey", "can not be empty"))
    common.validate_qualified_name(key, f"{path}.topologyKey", field_errors)


def _validate_match_label_keys(term: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates ``matchLabelKeys`` and ``mismatchLabelKeys``, which are merged into the selector.

    Source: ValidateMatchLabelKeysAndMismatchLabelKeys.
    """
    match_keys, mismatch_keys, selector = (
        term.get(name) or () for name in ("matchLabelKeys", "mismatchLabelKeys", "labelSelector")
    )
    for field, keys in (("matchLabelKeys", match_keys), ("mismatchLabelKeys", mismatch_keys)):
        if keys and term.get("labelSelector") is None:
            text = "must not be specified when labelSelector is not set"
            field_errors.append(errors.field_forbidden(f"{path}.{field}", text))
            continue
        for index, key in enumerate(keys):
            common.validate_qualified_name(key, f"{path}.{field}[{index}]", field_errors)
    if match_keys and selector:
        # The server itself adds one expression for each key.
        seen = set(selector.get("matchLabels") or ())
        for expression in selector.get("matchExpressions") or ():
            key = expression.get("key") or ""
            if key in match_keys and key in seen:
                text = "exists in both matchLabelKeys and labelSelector"
                field_errors.append(errors.field_invalid(f"{path}[{match_keys.index(key)}]", key, text))
            seen.add(key)
    for index, key in enumerate(match_keys):
        if key in mismatch_keys:
            text = "exists in both matchLabelKeys and mismatchLabelKeys"
            field_errors.append(errors.field_invalid(f"{path}.matchLabelKeys[{index}]", key, text))


def validate_affinity(affinity: Object, path: str, field_errors: FieldErrors) -> None:
    node = affinity.get("nodeAffinity")
    if node:
        affinity_path = f"{path}.nodeAffinity"
        if node.get(_REQUIRED) is not None:
            validate_node_selector(node[_REQUIRED], f"{affinity_path}.{_REQUIRED}", field_errors)
        for index, item in enumerate(node.get(_PREFERRED) or ()):
            _validate_weight(item.get("weight"), f"{affinity_path}.{_PREFERRED}[{index}]", field_errors)
            preference_path = f"{affinity_path}.{_PREFERRED}[{index}].preference"
            _validate_node_selector_term(
                item.get("preference") or {}, preference_path, field_errors, any_value=True
            )
    for name in ("podAffinity", "podAntiAffinity"):
        pod_affinity = affinity.get(name)
        if not pod_affinity:
            continue
        affinity_path = f"{path}.{name}"
        for index, term in enumerate(pod_affinity.get(_REQUIRED) or ()):
            _validate_pod_affinity_term(term, f"{affinity_path}.{_REQUIRED}[{index}]", field_errors)
        for index, item in enumerate(pod_affinity.get(_PREFERRED) or ()):
            _validate_weight(item.get("weight"), f"{affinity_path}.{_PREFERRED}[{index}]", field_errors)
            term_path = f"{affinity_path}.{_PREFERRED}[{index}].podAffinityTerm"
            _validate_pod_affinity_term(item.get("podAffinityTerm") or {}, term_path, field_errors)


def validate_tolerations(tolerations: list[Object], path: str, field_errors: FieldErrors) -> None:
    for index, toleration in enumerate(tolerations):
        key, operator = toleration.get("key"), toleration.get("operator") or ""
        effect = toleration.get("effect") or ""
        item_path = f"{path}[{index}]"
        if key and common.qualified_name_problems(key):
            common.validate_qualified_name(key, f"{item_path}.key", field_errors)
        if not key and operator != "Exists":
            text = 'operator must be Exists when `key` is empty, which means "match all values and all keys"'
            field_errors.append(errors.field_invalid(f"{item_path}.operator", operator, text))
        if toleration.get("tolerationSeconds") is not None and effect != "NoExecute":
            text = "effect must be 'NoExecute' when `tolerationSeconds` is set"
            field_errors.append(errors.field_invalid(f"{item_path}.effect", effect, text))
        _validate_toleration_value(operator, toleration.get("value") or "", item_path, field_errors)
        if effect and effect not in _EFFECTS:
            field_errors.append(errors.field_not_supported(f"{item_path}.effect", effect, _EFFECTS))


def _validate_toleration_value(operator: str, value: str, path: str, field_errors: FieldErrors) -> None:
    if operator in ("", "Equal"):
        problems = validation_names.is_label_value(value) if value else []
        if problems:
            field_errors.append(errors.field_invalid(f"{path}.operator", value, ";".join(problems)))
    elif operator == "Exists":
        if value:
            text = "value must be empty when `operator` is 'Exists'"
            field_errors.append(errors.field_invalid(f"{path}.operator", value, text))
    elif operator in ("Gt", "Lt"):
        for message in validation_names.is_decimal_integer(value):
            field_errors.append(errors.field_invalid(f"{path}.value", value, message))
        try:
            go_numbers.parse(value)
        except ValueError as error:
            field_errors.append(errors.field_invalid(f"{path}.value", value, str(error)))
    else:
        field_errors.append(errors.field_not_supported(f"{path}.operator", operator, ("Equal", "Exists")))


def validate_topology_spread(constraints: list[Object], path: str, field_errors: FieldErrors) -> None:
    pairs = [(item.get("topologyKey") or "", item.get("whenUnsatisfiable") or "") for item in constraints]
    last_index_by_pair = {pair: index for index, pair in enumerate(pairs)}
    for index, constraint in enumerate(constraints):
        item_path = f"{path}[{index}]"
        max_skew, (key, action) = constraint.get("maxSkew") or 0, pairs[index]
        if max_skew <= 0:
            field_errors.append(errors.field_invalid(f"{item_path}.maxSkew", max_skew, _POSITIVE_MESSAGE))
        if not key:
            field_errors.append(errors.field_required(f"{item_path}.topologyKey", "can not be empty"))
        if action not in _UNSATISFIABLE_ACTIONS:
            field_errors.append(
                errors.field_not_supported(f"{item_path}.whenUnsatisfiable", action, _UNSATISFIABLE_ACTIONS)
            )
        if last_index_by_pair[pairs[index]] != index:
            pair = f"{{{key}, {action}}}"
            field_errors.append(
                errors.field_duplicate(f"{item_path}.{{topologyKey, whenUnsatisfiable}}", pair)
            )
        _validate_min_domains(constraint.get("minDomains"), action, f"{item_path}.minDomains", field_errors)
        for field in ("nodeAffinityPolicy", "nodeTaintsPolicy"):
            common.validate_optional_enum(
                constraint.get(field), ("Honor", "Ignore"), f"{item_path}.{field}", field_errors
            )
        _validate_match_label_keys(constraint, item_path, field_errors)
        common.validate_label_selector(
            constraint.get("labelSelector"), f"{item_path}.labelSelector", field_errors
        )


_POSITIVE_MESSAGE = "must be greater than zero"
_UNSATISFIABLE_ACTIONS = ("DoNotSchedule", "ScheduleAnyway")


def _validate_min_domains(min_domains: int | None, action: str, path: str, field_errors: FieldErrors) -> None:
    if min_domains is None:
        return
    if min_domains <= 0:
        field_errors.append(errors.field_invalid(path, min_domains, _POSITIVE_MESSAGE))
    if action != "DoNotSchedule":
        text = f"can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
        field_errors.append(errors.field_invalid(path, min_domains, text))


def validate_taints(taints: list[Object], path: str, field_errors: FieldErrors) -> None:
    seen: set[tuple[str, str]] = set()
    for index, taint in enumerate(taints):
        item_path = f"{path}[{index}]"
        key, value, effect = taint.get("key") or "", taint.get("value") or "", taint.get("effect") or ""
        common.validate_qualified_name(key, f"{item_path}.key", field_errors)
        problems = validation_names.is_label_value(value)
        if problems:
            field_errors.append(errors.field_invalid(f"{item_path}.value", value, ";".join(problems)))
        if effect not in _EFFECTS:
            if effect:
                field_errors.append(errors.field_not_supported(f"{item_path}.effect", effect, _EFFECTS))
            else:
                field_errors.append(errors.field_required(f"{item_path}.effect"))
        if (key, effect) in seen:
            duplicate = errors.field_duplicate(
                item_path, internal_types.to_internal_type("core.Taint", taint)
            )
            text = "taints must be unique by key and effect pair"
            field_errors.append(
                errors.FieldError(duplicate.reason, item_path, f"{duplicate.message}: {text}")
            )
        seen.add((key, effect))
