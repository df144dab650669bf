"""Validation of roles and of their bindings.

Source: kubernetes/kubernetes pkg/apis/rbac/validation/validation.go.
"""

from collections.abc import Callable

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

type Check = Callable[[Object], list[FieldError]]
GROUP = "rbac.authorization.k8s.io"


def _validate_policy_rule(rule: Object, is_namespaced: bool, path: str, field_errors: FieldErrors) -> None:
    if not rule.get("verbs"):
        field_errors.append(errors.field_required(f"{path}.verbs", "verbs must contain at least one value"))
    if rule.get("nonResourceURLs"):
        if is_namespaced:
            text = "namespaced rules cannot apply to non-resource URLs"
            field_errors.append(
                errors.field_invalid(f"{path}.nonResourceURLs", rule["nonResourceURLs"], text)
            )
        if rule.get("apiGroups") or rule.get("resources") or rule.get("resourceNames"):
            text = "rules cannot apply to both regular resources and non-resource URLs"
            field_errors.append(
                errors.field_invalid(f"{path}.nonResourceURLs", rule["nonResourceURLs"], text)
            )
        return
    if not rule.get("apiGroups"):
        text = "resource rules must supply at least one api group"
        field_errors.append(errors.field_required(f"{path}.apiGroups", text))
    if not rule.get("resources"):
        text = "resource rules must supply at least one resource"
        field_errors.append(errors.field_required(f"{path}.resources", text))


def validate_role(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    for index, rule in enumerate(obj.get("rules") or ()):
        _validate_policy_rule(rule, True, f"rules[{index}]", field_errors)
    return field_errors


def validate_cluster_role(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    for index, rule in enumerate(obj.get("rules") or ()):
        _validate_policy_rule(rule, False, f"rules[{index}]", field_errors)
    aggregation_rule = obj.get("aggregationRule")
    if aggregation_rule is not None:
        path = "aggregationRule.clusterRoleSelectors"
        if not aggregation_rule.get("clusterRoleSelectors"):
            text = "at least one clusterRoleSelector required if aggregationRule is non-nil"
            field_errors.append(errors.field_required(path, text))
        for index, selector in enumerate(aggregation_rule.get("clusterRoleSelectors") or ()):
            old_error_count = len(field_errors)
            common.validate_label_selector(selector, f"{path}[{index}]", field_errors)
            if len(field_errors) > old_error_count:
                field_errors.append(errors.field_invalid(f"{path}[{index}]", None, "invalid label selector."))
    return field_errors


def _validate_subject(subject: Object, is_namespaced: bool, path: str, field_errors: FieldErrors) -> None:
    if not subject.get("name"):
        field_errors.append(errors.field_required(f"{path}.name"))
    kind, group = subject.get("kind") or "", subject.get("apiGroup") or ""
    if kind == "ServiceAccount":
        if subject.get("name"):
            common.validate_dns_subdomain(subject["name"], f"{path}.name", field_errors)
        if group:
            field_errors.append(errors.field_not_supported(f"{path}.apiGroup", group, ("",)))
        if not is_namespaced and not subject.get("namespace"):
            field_errors.append(errors.field_required(f"{path}.namespace"))
    elif kind in ("User", "Group"):
        if group != GROUP:
            field_errors.append(errors.field_not_supported(f"{path}.apiGroup", group, (GROUP,)))
    else:
        choices = ("ServiceAccount", "User", "Group")
        field_errors.append(errors.field_not_supported(f"{path}.kind", kind, choices))


def _validate_binding(obj: Object, is_namespaced: bool, kinds: tuple[str, ...]) -> list[FieldError]:
    field_errors: FieldErrors = []
    reference = obj.get("roleRef") or {}
    if reference.get("apiGroup") != GROUP:
        group = reference.get("apiGroup") or ""
        field_errors.append(errors.field_not_supported("roleRef.apiGroup", group, (GROUP,)))
    if reference.get("kind") not in kinds:
        field_errors.append(errors.field_not_supported("roleRef.kind", reference.get("kind") or "", kinds))
    common.validate_path_segments(reference, ("name",), "roleRef", field_errors)
    for index, subject in enumerate(obj.get("subjects") or ()):
        _validate_subject(subject, is_namespaced, f"subjects[{index}]", field_errors)
    return field_errors


def _validate_binding_update(check: Check, new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(check, new, old)
    reference = new.get("roleRef") or {}
    if reference != old.get("roleRef"):
        field_errors.append(
            internal_types.field_invalid("roleRef", "rbac.RoleRef", reference, common.IMMUTABLE)
        )
    return field_errors


def validate_role_binding(obj: Object) -> list[FieldError]:
    return _validate_binding(obj, True, ("Role", "ClusterRole"))


def validate_role_binding_update(new: Object, old: Object) -> list[FieldError]:
    return _validate_binding_update(validate_role_binding, new, old)


def validate_cluster_role_binding(obj: Object) -> list[FieldError]:
    return _validate_binding(obj, False, ("ClusterRole",))


def validate_cluster_role_binding_update(new: Object, old: Object) -> list[FieldError]:
    return _validate_binding_update(validate_cluster_role_binding, new, old)
