"""Reorders and rewords errors to match upstream's declarative validation.

Declarative errors come last, in field order and without details, and show null for an immutable value.
Upstream skips declarative checks below a changed immutable field, so errors there keep their position.

Source: the markers ``+k8s:beta(...)=required|immutable|...`` in k8s.io/api/*/v1/types.go, and
k8s.io/apiserver pkg/registry/rest/validate.go (ValidateDeclarativelyWithMigrationChecks).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

Key = tuple[str, str]
Rule = Literal["required", "immutable", "fixed", "forbidden", "all"]
"""A declarative rule. ``fixed`` marks a field whose immutability upstream checks in code."""
#: Field paths without list indexes, in declaration order. A trailing `[]` refers to a list's items.
Fields = Mapping[str, tuple[Rule, ...]]

_INDEX = re.compile(r"\[[^][]*\](?=\.)")
_LAST_INDEX = re.compile(r"\[[^][]*\]$")
_LENGTH = re.compile(r"(must be no more than \d+) characters")
_IMMUTABLE = f": {common.IMMUTABLE}"
_PLAIN: Final[Mapping[str, Rule]] = {
    "FieldValueRequired": "required",
    "FieldValueForbidden": "forbidden",
}

_RBAC: Final = "rbac.authorization.k8s.io"
_BINDING: Final[Fields] = {
    "subjects.name": ("required",),
    "roleRef": ("fixed",),
    "roleRef.name": ("required",),
}


def _claim(path: str) -> Fields:
    """Returns the declarative rules of a device claim under ``path``."""
    requests = f"{path}.requests"
    every: tuple[Rule, ...] = ("all",)
    one = ("allocationMode", "tolerations.key", "tolerations.operator", "tolerations.effect")
    return {
        requests: every,
        **{f"{requests}.{kind}.{field}": every for kind in ("exactly", "firstAvailable") for field in one},
        f"{requests}.firstAvailable": every,
        f"{requests}.firstAvailable.deviceClassName": every,
        f"{path}.constraints.requests": every,
        f"{path}.constraints.matchAttribute": every,
        f"{path}.constraints.distinctAttribute": every,
        f"{path}.config.requests": every,
        f"{path}.config.opaque.driver": every,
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
    (_DEVICES, "resourceclaims"): {"spec": ("immutable",), **_claim("spec.devices")},
    (_DEVICES, "resourceclaimtemplates"): _claim("spec.spec.devices"),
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


def arranged(fields: Fields, found: Found) -> Found:
    """Moves declarative errors to the end and rewords them."""
    if not found:
        return found
    fixed = {error.field for error in found if error.message.endswith(_IMMUTABLE) and fields.get(error.field)}
    order = {path.partition(".")[0]: place for place, path in reversed(list(enumerate(fields)))}
    first: Found = []
    last: Found = []
    for error in found:
        rule = _declares(fields, error)
        if rule is None or _covered(error, rule, fixed):
            first.append(error)
        else:
            last.append(_restated(error, rule))
    return first + sorted(last, key=lambda error: order[_top(error)])


def _top(error: FieldError) -> str:
    return _INDEX.sub("", error.field).partition(".")[0]


def _declares(fields: Fields, error: FieldError) -> Rule | None:
    """Which of the field's declared rules the error is about."""
    path = _INDEX.sub("", error.field)
    if error.reason == "FieldValueDuplicate":
        path = path.rpartition("[")[0]
    rules = fields.get(path) or fields.get(_LAST_INDEX.sub("[]", path), ())
    if error.message.endswith(_IMMUTABLE):
        return "immutable" if "immutable" in rules or "all" in rules else None
    rule = _PLAIN.get(error.reason, "all")
    return rule if rule in rules or ("all" in rules and rule != "forbidden") else None


def _covered(error: FieldError, rule: Rule, fixed: set[str]) -> bool:
    """Whether upstream skips the declarative rule because an immutable field changed."""
    if any(error.field.startswith(f"{path}.") for path in fixed):
        return True
    return rule == "all" and error.field in fixed


def _restated(error: FieldError, rule: Rule) -> FieldError:
    if rule == "immutable":
        return errors.field_invalid(error.field, None, common.IMMUTABLE)
    if rule == "required":
        return errors.field_required(error.field)
    if rule == "forbidden":
        return errors.field_forbidden(error.field, "")
    return msgspec.structs.replace(error, message=_LENGTH.sub(r"\1 bytes", error.message))
