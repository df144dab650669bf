"""Reorders and rewords errors to match upstream's declarative validation.

Declarative errors come last, in field order and without details, and show null for an immutable value.
Upstream skips declarative checks below a changed immutable field, so errors there keep their position.

Source: the markers ``+k8s:beta(...)=required|immutable|...`` in k8s.io/api/*/v1/types.go, and
k8s.io/apiserver pkg/registry/rest/validate.go (ValidateDeclarativelyWithMigrationChecks).
"""

import re
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

type Key = tuple[str, str]
type Rule = Literal["required", "immutable", "fixed", "forbidden", "all"]
"""A declarative rule. ``fixed`` marks a field whose immutability upstream checks in code."""
#: Field paths without list indexes, in declaration order. A trailing `[]` refers to a list's items.
type Fields = Mapping[str, tuple[Rule, ...]]

_INDEX = re.compile(r"\[[^][]*\](?=\.)")
_LAST_INDEX = re.compile(r"\[[^][]*\]$")
_LENGTH = re.compile(r"(must be no more than \d+) characters")
_IMMUTABLE = f": {common.IMMUTABLE}"
_RULE_BY_ERROR_TYPE: Final[Mapping[str, Rule]] = {
    "FieldValueRequired": "required",
    "FieldValueForbidden": "forbidden",
}

_RBAC: Final = "rbac.authorization.k8s.io"
_BINDING: Final[Fields] = {
    "subjects.name": ("required",),
    "roleRef": ("fixed",),
    "roleRef.name": ("required",),
}


def _device_claim_rules(path: str) -> Fields:
    """Returns the declarative rules of a device claim under ``path``."""
    requests = f"{path}.requests"
    all_rules: tuple[Rule, ...] = ("all",)
    request_fields = ("allocationMode", "tolerations.key", "tolerations.operator", "tolerations.effect")
    return {
        requests: all_rules,
        **{
            f"{requests}.{request_field}.{field}": all_rules
            for request_field in ("exactly", "firstAvailable")
            for field in request_fields
        },
        f"{requests}.firstAvailable": all_rules,
        f"{requests}.firstAvailable.deviceClassName": all_rules,
        f"{path}.constraints.requests": all_rules,
        f"{path}.constraints.matchAttribute": all_rules,
        f"{path}.constraints.distinctAttribute": all_rules,
        f"{path}.config.requests": all_rules,
        f"{path}.config.opaque.driver": all_rules,
    }


_DEVICES: Final = "resource.k8s.io"

FIELDS: Final[Mapping[Key, Fields]] = {
    (_RBAC, "roles"): {"rules.verbs": ("required",)},
    (_RBAC, "clusterroles"): {"rules.verbs": ("required",)},
    (_RBAC, "rolebindings"): _BINDING,
    (_RBAC, "clusterrolebindings"): _BINDING,
    ("storage.k8s.io", "storageclasses"): {
        "provisioner": ("required", "immutable"),
        "parameters": ("immutable",),
        "reclaimPolicy": ("immutable",),
        "volumeBindingMode": ("immutable",),
    },
    ("storage.k8s.io", "volumeattachments"): {
        "spec": ("immutable",),
        "spec.attacher": ("all",),
    },
    ("networking.k8s.io", "networkpolicies"): {
        "spec.ingress.from.ipBlock.cidr": ("required",),
        "spec.egress.to.ipBlock.cidr": ("required",),
    },
    ("networking.k8s.io", "ingressclasses"): {
        "spec.parameters.kind": ("required",),
        "spec.parameters.name": ("required",),
    },
    ("networking.k8s.io", "ipaddresses"): {
        "spec.parentRef": ("required", "immutable"),
        "spec.parentRef.resource": ("required",),
        "spec.parentRef.name": ("required",),
    },
    ("batch", "cronjobs"): {"spec.schedule": ("required",)},
    ("discovery.k8s.io", "endpointslices"): {
        "addressType": ("all",),
        "endpoints.addresses": ("all",),
    },
    ("node.k8s.io", "runtimeclasses"): {"handler": ("all",)},
    ("admissionregistration.k8s.io", "validatingadmissionpolicybindings"): {
        "spec.policyName": ("required",),
        "spec.validationActions": ("required",),
    },
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations"): {
        "spec.type": ("required",),
        "spec.limited": ("required", "forbidden"),
        "spec.limited.limitResponse.type": ("required",),
        "spec.limited.limitResponse.queuing": ("required", "forbidden"),
        "spec.exempt": ("forbidden",),
    },
    (_DEVICES, "resourceclaims"): {"spec": ("immutable",), **_device_claim_rules("spec.devices")},
    (_DEVICES, "resourceclaimtemplates"): _device_claim_rules("spec.spec.devices"),
    (_DEVICES, "deviceclasses"): {
        "spec.config.opaque.driver": ("all",),
        "spec.extendedResourceName": ("all",),
    },
    (_DEVICES, "resourceslices"): {
        "spec.devices.attributes[]": ("all",),
        "spec.devices.taints.effect": ("all",),
        "spec.devices.consumesCounters": ("all",),
        "spec.devices.consumesCounters.counterSet": ("all",),
        "spec.devices.consumesCounters.counters": ("all",),
        "spec.sharedCounters": ("all",),
        "spec.sharedCounters.name": ("all",),
        "spec.sharedCounters.counters": ("all",),
    },
}


def reorder_declarative_errors(fields: Fields, field_errors: FieldErrors) -> FieldErrors:
    """Moves declarative errors to the end and rewords them."""
    if not field_errors:
        return field_errors
    immutable_paths = {
        error.field
        for error in field_errors
        if error.message.endswith(_IMMUTABLE) and fields.get(error.field)
    }
    field_order = {path.partition(".")[0]: position for position, path in reversed(list(enumerate(fields)))}
    leading_errors: FieldErrors = []
    trailing_errors: FieldErrors = []
    for error in field_errors:
        rule = _matching_rule(fields, error)
        if rule is None or _is_skipped_by_immutability(error, rule, immutable_paths):
            leading_errors.append(error)
        else:
            trailing_errors.append(_reword_error(error, rule))
    return leading_errors + sorted(trailing_errors, key=lambda error: field_order[_top_level_field(error)])


def _top_level_field(error: FieldError) -> str:
    return _INDEX.sub("", error.field).partition(".")[0]


def _matching_rule(fields: Fields, error: FieldError) -> Rule | None:
    """Which of the field's declared rules the error is about."""
    path = _INDEX.sub("", error.field)
    if error.reason == "FieldValueDuplicate":
        path = path.rpartition("[")[0]
    rules = fields.get(path) or fields.get(_LAST_INDEX.sub("[]", path), ())
    if error.message.endswith(_IMMUTABLE):
        return "immutable" if "immutable" in rules or "all" in rules else None
    rule = _RULE_BY_ERROR_TYPE.get(error.reason, "all")
    return rule if rule in rules or ("all" in rules and rule != "forbidden") else None


def _is_skipped_by_immutability(error: FieldError, rule: Rule, immutable_paths: set[str]) -> bool:
    """Whether upstream skips the declarative rule because an immutable field changed."""
    if any(error.field.startswith(f"{path}.") for path in immutable_paths):
        return True
    return rule == "all" and error.field in immutable_paths


def _reword_error(error: FieldError, rule: Rule) -> FieldError:
    if rule == "immutable":
        return errors.field_invalid(error.field, None, common.IMMUTABLE)
    if rule == "required":
        return errors.field_required(error.field)
    if rule == "forbidden":
        return errors.field_forbidden(error.field, "")
    return msgspec.structs.replace(error, message=_LENGTH.sub(r"\1 bytes", error.message))
