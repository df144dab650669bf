"""Validation of CustomResourceDefinitions and APIServices, including their required fields.

Source: k8s.io/apiextensions-apiserver, k8s.io/kube-aggregator pkg/apis/*/validation.
"""

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry.strategy import CheckName
from control_plane.apiserver.registry.validation import common, objectmeta, required

# ---- custom resource definitions and API services

_crd_required = required.build_validator(
    GroupVersionKind("apiextensions.k8s.io", "v1", "CustomResourceDefinition")
)
_api_service_required = required.build_validator(
    GroupVersionKind("apiregistration.k8s.io", "v1", "APIService")
)


def validate_crd(obj: Object) -> list[FieldError]:
    field_errors = _crd_required(obj)
    spec = obj.get("spec") or {}
    names = spec.get("names") or {}
    name = (obj.get("metadata") or {}).get("name") or ""
    expected_name = f"{names.get('plural') or ''}.{spec.get('group') or ''}"
    if name and name != expected_name:
        text = 'must be spec.names.plural+"."+spec.group'
        field_errors.append(errors.field_invalid("metadata.name", name, text))
    group = spec.get("group") or ""
    if group:
        common.validate_dns_subdomain(group, "spec.group", field_errors)
        if "." not in group:
            text = "should be a domain with at least one dot"
            field_errors.append(errors.field_invalid("spec.group", group, text))
    common.validate_required_enum(spec.get("scope"), ("Cluster", "Namespaced"), "spec.scope", field_errors)
    versions = spec.get("versions") or ()
    storage_count = 0
    seen: set[str] = set()
    for index, version in enumerate(versions):
        text = version.get("name") or ""
        for message in validation_names.is_dns1035_label(text):
            field_errors.append(errors.field_invalid(f"spec.versions[{index}].name", text, message))
        if text in seen:
            message = "must contain unique version names"
            field_errors.append(
                errors.field_invalid("spec.versions", [item.get("name") for item in versions], message)
            )
        seen.add(text)
        storage_count += bool(version.get("storage"))
        if not (version.get("schema") or {}).get("openAPIV3Schema"):
            path = f"spec.versions[{index}].schema.openAPIV3Schema"
            field_errors.append(errors.field_required(path, "schemas are required"))
    if storage_count != 1:
        message = "must have exactly one version marked as storage version"
        field_errors.append(
            errors.field_invalid("spec.versions", [item.get("name") for item in versions], message)
        )
    strategy = (spec.get("conversion") or {}).get("strategy")
    common.validate_optional_enum(strategy, ("None", "Webhook"), "spec.conversion.strategy", field_errors)
    return field_errors


def validate_crd_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = validate_crd(new)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    for field in ("group", "scope"):
        if spec.get(field) != old_spec.get(field):
            field_errors.append(errors.field_invalid(f"spec.{field}", spec.get(field), common.IMMUTABLE))
    for field in ("kind", "plural"):
        value = (spec.get("names") or {}).get(field)
        if value != (old_spec.get("names") or {}).get(field):
            field_errors.append(errors.field_invalid(f"spec.names.{field}", value, common.IMMUTABLE))
    return field_errors


def validate_api_service_status(new: Object, old: Object) -> list[FieldError]:
    field_errors: list[FieldError] = []
    choices = ("False", "True", "Unknown")
    for index, condition in enumerate((new.get("status") or {}).get("conditions") or ()):
        if condition.get("status") not in choices:
            path = f"status.conditions[{index}].status"
            field_errors.append(errors.field_not_supported(path, condition.get("status") or "", choices))
    return field_errors


def api_service_name_validator(obj: Object) -> CheckName:
    spec = obj.get("spec") or {}
    expected_name = f"{spec.get('version') or ''}.{spec.get('group') or ''}"

    def check_name(name: str, is_prefix: bool) -> list[str]:
        text = f'must be `spec.version+"."+spec.group`: "{expected_name}"'
        return validation_names.is_path_segment_name(name) or ([] if name == expected_name else [text])

    return check_name


def validate_api_service_update(new: Object, old: Object) -> list[FieldError]:
    return objectmeta.validate_object_meta(
        new["metadata"], False, api_service_name_validator(new)
    ) + validate_api_service(new)


def validate_api_service(obj: Object) -> list[FieldError]:
    field_errors = _api_service_required(obj)
    spec = obj.get("spec") or {}
    version, group = spec.get("version") or "", spec.get("group") or ""
    if group:
        common.validate_dns_subdomain(group, "spec.group", field_errors)
    elif version != "v1":
        text = "only v1 may have an empty group and it better be legacy kube"
        field_errors.append(errors.field_required("spec.group", text))
    for message in validation_names.is_dns1035_label(version):
        field_errors.append(errors.field_invalid("spec.version", version, message))
    for field, minimum, maximum in (("groupPriorityMinimum", 1, 20000), ("versionPriority", 1, 1000)):
        value = spec.get(field) or 0
        if not minimum <= value <= maximum:
            text = f"must be positive and less than {maximum}"
            field_errors.append(errors.field_invalid(f"spec.{field}", value, text))
    service = spec.get("service")
    if service is None:
        if spec.get("caBundle"):
            text = "local APIServices may not have a caBundle"
            field_errors.append(errors.field_invalid("spec.caBundle", f"{len(spec['caBundle'])} bytes", text))
        if spec.get("insecureSkipTLSVerify"):
            text = "local APIServices may not have insecureSkipTLSVerify"
            field_errors.append(errors.field_invalid("spec.insecureSkipTLSVerify", True, text))
        return field_errors
    for field in ("namespace", "name"):
        if not service.get(field):
            field_errors.append(errors.field_required(f"spec.service.{field}"))
    port = service.get("port") or 0
    if problems := validation_names.is_port_number(port):
        text = f"port is not valid: {', '.join(problems)}"
        field_errors.append(errors.field_invalid("spec.service.port", port, text))
    if spec.get("insecureSkipTLSVerify") and spec.get("caBundle"):
        text = "may not be true if caBundle is present"
        field_errors.append(errors.field_invalid("spec.insecureSkipTLSVerify", True, text))
    return field_errors
