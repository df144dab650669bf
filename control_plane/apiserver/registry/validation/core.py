"""Validation of ConfigMaps, Secrets, Namespaces, Nodes and ReplicationControllers.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go, events.go.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Sequence

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    endpoint_rules,
    pods,
    resource_names,
    scheduling,
)
from control_plane.apiserver.registry.validation.common import Found

MAX_SECRET_SIZE = 1024 * 1024
_IMMUTABLE_SET = "field is immutable when `immutable` is set"


# ---- config maps and secrets


def _key(key: str, path: str, found: Found) -> None:
    for message in validation_names.is_config_map_key(key):
        found.append(errors.field_invalid(f"{path}[{key}]", key, message))


def _decoded_size(text: str | None) -> int:
    return len(text) * 3 // 4 - text.count("=", -2) if text else 0


def config_map(obj: Object) -> list[FieldError]:
    found: Found = []
    data, binary = obj.get("data") or {}, obj.get("binaryData") or {}
    size = 0
    for key, text in data.items():
        _key(key, "data", found)
        if key in binary:
            text_error = "duplicate of key present in binaryData"
            found.append(errors.field_invalid(f"data[{key}]", key, text_error))
        size += len(text.encode()) if isinstance(text, str) else 0
    for key, text in binary.items():
        _key(key, "binaryData", found)
        size += _decoded_size(text)
    if size > MAX_SECRET_SIZE:
        found.append(errors.field_too_long(common.WHOLE_OBJECT, MAX_SECRET_SIZE))
    return found


def _immutable_data(new: Object, old: Object, fields: tuple[str, ...], found: Found) -> None:
    if not old.get("immutable"):
        return
    if not new.get("immutable"):
        found.append(errors.field_forbidden("immutable", _IMMUTABLE_SET))
    for field in fields:
        if (new.get(field) or {}) != (old.get(field) or {}):
            found.append(errors.field_forbidden(field, _IMMUTABLE_SET))


def config_map_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    _immutable_data(new, old, ("data", "binaryData"), found)
    return found + common.only_new(config_map, new, old)


_SECRET_KEYS = {
    "kubernetes.io/basic-auth": ((), ("username", "password")),
    "kubernetes.io/ssh-auth": (("ssh-privatekey",), ()),
    "kubernetes.io/tls": (("tls.crt", "tls.key"), ()),
}
_DOCKER_KEYS = {
    "kubernetes.io/dockercfg": ".dockercfg",
    "kubernetes.io/dockerconfigjson": ".dockerconfigjson",
}


def secret(obj: Object) -> list[FieldError]:
    found: Found = []
    data = obj.get("data") or {}
    size = 0
    for key, text in data.items():
        _key(key, "data", found)
        size += _decoded_size(text)
    if size > MAX_SECRET_SIZE:
        found.append(errors.field_too_long("data", MAX_SECRET_SIZE))
    kind = obj.get("type") or ""
    if kind == "kubernetes.io/service-account-token":
        annotation = ((obj.get("metadata") or {}).get("annotations") or {}).get(
            "kubernetes.io/service-account.name"
        )
        if not annotation:
            path = "metadata.annotations[kubernetes.io/service-account.name]"
            found.append(errors.field_required(path))
    elif kind in _SECRET_KEYS:
        every, any_of = _SECRET_KEYS[kind]
        for key in every:
            # A TLS key may be empty, but an SSH key may not.
            if key not in data or (key == "ssh-privatekey" and not data[key]):
                found.append(errors.field_required(f"data[{key}]"))
        if any_of and not any(key in data for key in any_of):
            for key in any_of:
                found.append(errors.field_required(f"data[{key}]"))
    elif kind in _DOCKER_KEYS:
        key = _DOCKER_KEYS[kind]
        if key not in data:
            found.append(errors.field_required(f"data[{key}]"))
        else:
            try:
                json.loads(base64.b64decode(data[key] or ""))
            except (ValueError, binascii.Error) as error:
                found.append(errors.field_invalid(f"data[{key}]", "<secret contents redacted>", str(error)))
    return found


def secret_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    common.immutable(new.get("type"), old.get("type"), "type", found)
    _immutable_data(new, old, ("data",), found)
    return found + common.only_new(secret, new, old)


# ---- namespaces and nodes


def namespace(obj: Object) -> list[FieldError]:
    found: Found = []
    for finalizer in (obj.get("spec") or {}).get("finalizers") or ():
        common.qualified_name(finalizer, "spec.finalizers", found)
        if "/" not in finalizer and finalizer != "kubernetes":
            text = "name is neither a standard finalizer name nor is it fully qualified"
            found.append(errors.field_invalid("spec.finalizers", finalizer, text))
    return found


def namespace_status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    phase = (new.get("status") or {}).get("phase")
    deleting = bool((new.get("metadata") or {}).get("deletionTimestamp"))
    if not deleting and phase != "Active":
        text = "may only be 'Active' if `deletionTimestamp` is empty"
        found.append(errors.field_invalid("status.Phase", phase, text))
    if deleting and phase != "Terminating":
        text = "may only be 'Terminating' if `deletionTimestamp` is not empty"
        found.append(errors.field_invalid("status.Phase", phase, text))
    return found


def node(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    _taints_and_amounts(obj, found)
    cidrs = spec.get("podCIDRs") or ([spec["podCIDR"]] if spec.get("podCIDR") else [])
    for index, text in enumerate(cidrs):
        common.cidr(text, f"spec.podCIDRs[{index}]", found)
    if len(cidrs) > 2 or (len(cidrs) == 2 and len({":" in text for text in cidrs}) < 2):
        text = "may specify no more than one CIDR for each IP family"
        found.append(errors.field_invalid("spec.podCIDRs", cidrs, text))
    return found


def _taints_and_amounts(obj: Object, found: Found) -> None:
    taints = (obj.get("spec") or {}).get("taints")
    if taints:
        # Upstream gives this path, below metadata.
        scheduling.validate_taints(taints, "metadata.taints", found)
    for field in ("capacity", "allocatable"):
        for name, text in ((obj.get("status") or {}).get(field) or {}).items():
            resource_names.amount(name, text, f"status.{field}.{name}", found)
    _declared_features((obj.get("status") or {}).get("declaredFeatures") or (), found)


_FEATURE = re.compile(r"[A-Z][A-Za-z0-9]*(/[A-Za-z][A-Za-z0-9]*)*")
_FEATURE_FORM = (
    "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature "
    "or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"
)


def _declared_features(names: Sequence[str], found: Found) -> None:
    """Requires the feature names to be valid, sorted and unique."""
    for index, name in enumerate(names):
        path, before = f"status.declaredFeatures[{index}]", names[index - 1] if index else ""
        if index and name == before:
            found.append(errors.field_duplicate(path, name))
        elif name < before:
            found.append(errors.field_invalid(path, name, "list must be sorted alphabetically"))
        shown = json.dumps(name, ensure_ascii=False)
        if len(name) > 253:
            text = f"invalid feature name {shown}: must be no more than 253 characters"
            found.append(errors.field_invalid(path, name, text))
        elif not _FEATURE.fullmatch(name):
            text = f"invalid feature name {shown}: {_FEATURE_FORM}"
            found.append(errors.field_invalid(path, name, text))


def _node_status_errors(obj: Object) -> list[FieldError]:
    found: Found = []
    _taints_and_amounts(obj, found)
    return found


def node_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(node, new, old)
    _node_addresses(new, found)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    cidrs, old_cidrs = spec.get("podCIDRs") or [], old_spec.get("podCIDRs") or []
    # Upstream requires recreating a Node to make it dual-stack. Here a second CIDR can be appended.
    joined = len(cidrs) == 2 and cidrs[:1] == old_cidrs and (":" in cidrs[0]) != (":" in cidrs[1])
    if old_cidrs and cidrs != old_cidrs and not joined:
        text = 'node updates may not change podCIDR except from "" to valid'
        found.append(errors.field_forbidden("spec.podCIDRs", text))
    if old_spec.get("providerID") and spec.get("providerID") != old_spec["providerID"]:
        text = f"field cannot be {'modified' if spec.get('providerID') else 'cleared'} once set"
        found.append(errors.field_invalid("spec.providerID", None, text))
    if (spec.get("externalID") or "") != (old_spec.get("externalID") or ""):
        found.append(errors.field_forbidden("spec.externalID", "may not be updated"))
    return found


def _node_addresses(obj: Object, found: Found) -> None:
    seen: set[tuple[object, object]] = set()
    for index, address in enumerate((obj.get("status") or {}).get("addresses") or ()):
        key = (address.get("type"), address.get("address"))
        if key in seen:
            shown = internal_types.to_internal("core.NodeAddress", address)
            found.append(errors.field_duplicate(f"status.addresses[{index}]", shown))
        seen.add(key)


def node_status_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(_node_status_errors, new, old)
    _node_addresses(new, found)
    return found


# ---- the rest


def service_account(obj: Object) -> list[FieldError]:
    return []


endpoints = endpoint_rules.endpoints
endpoints_update = endpoint_rules.endpoints_update


def replication_controller(obj: Object) -> list[FieldError]:
    found: Found = []
    spec = obj.get("spec") or {}
    common.not_negative_fields(spec, ("minReadySeconds",), "spec", found)
    selector = spec.get("selector") or {}
    if not selector:
        found.append(errors.field_required("spec.selector"))
    common.not_negative_fields(spec, ("replicas",), "spec", found)
    template = spec.get("template")
    if template is None:
        found.append(errors.field_required("spec.template"))
        return found
    labels = (template.get("metadata") or {}).get("labels")
    if any((labels or {}).get(key) != value for key, value in selector.items()):
        text = "`selector` does not match template `labels`"
        found.append(errors.field_invalid("spec.template.metadata.labels", labels, text))
    pods.validate_template(template, "spec.template", found)
    policy = (template.get("spec") or {}).get("restartPolicy") or ""
    if policy != "Always":
        found.append(errors.field_not_supported("spec.template.spec.restartPolicy", policy, ("Always",)))
    if (template.get("spec") or {}).get("activeDeadlineSeconds") is not None:
        text = "activeDeadlineSeconds in ReplicationController is not Supported"
        found.append(errors.field_forbidden("spec.template.spec.activeDeadlineSeconds", text))
    return found
