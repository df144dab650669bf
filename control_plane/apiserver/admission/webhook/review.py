"""Builds AdmissionReview requests and verifies their responses.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook/request/admissionreview.go, webhook/errors.
"""

import random
from typing import Any

import msgspec

from control_plane.api import errors, go_base64
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.matching import MatchedResource

GROUP = "admission.k8s.io"
VERSIONS = ("v1", "v1beta1")
JSON_PATCH = "JSONPatch"


class InvalidResponse(Exception):
    """The response violates the AdmissionReview protocol."""


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """A verified webhook response. ``patch`` is JSON, or empty."""

    allowed: bool
    status: Object | None = None
    patch: bytes = b""
    patch_type: str = ""
    warnings: tuple[str, ...] = ()
    audit_annotations: dict[str, str] = {}


def negotiate_version(versions: tuple[str, ...]) -> str:
    """Returns the first of the webhook's AdmissionReview versions that this server supports.

    Raises: Invalid.
    """
    for version in versions:
        if version in VERSIONS:
            return version
    versions_text = " ".join(versions)
    raise InvalidResponse(
        f"webhook does not accept known AdmissionReview versions (v1, v1beta1), got [{versions_text}]"
    )


def new_uid() -> str:
    """A version 4 UUID; it only has to be distinct."""
    digits = f"{random.getrandbits(128):032x}"
    variant = "89ab"[random.getrandbits(2)]
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def build_request(
    uid: str, attributes: AdmissionAttributes, matched: MatchedResource, obj: Any, old: Any
) -> Object:
    """Builds an AdmissionRequest. ``obj`` and ``old`` are in the matched version, and may be encoded."""
    user = attributes.context.user
    info: Object = {}
    if user.name:
        info["username"] = user.name
    if user.uid:
        info["uid"] = user.uid
    if user.groups:
        info["groups"] = list(user.groups)
    if user.extra:
        info["extra"] = {key: list(values) for key, values in user.extra.items()}
    result: Object = {
        "uid": uid,
        "kind": _kind_to_json(matched.kind),
        "resource": _resource_to_json(matched.group, matched.version, matched.resource),
    }
    if matched.subresource:
        result["subResource"] = matched.subresource
    result["requestKind"] = _kind_to_json(attributes.kind)
    result["requestResource"] = _resource_to_json(attributes.group, attributes.version, attributes.resource)
    if attributes.subresource:
        result["requestSubResource"] = attributes.subresource
    # Rules with ``resourceNames`` still match each object of a collection, but the request has no name.
    if attributes.name and attributes.context.info.verb != "deletecollection":
        result["name"] = attributes.name
    if attributes.namespace:
        result["namespace"] = attributes.namespace
    elif attributes.name and (attributes.group, attributes.resource) == ("", "namespaces"):
        result["namespace"] = attributes.name
    return result | {
        "operation": attributes.operation,
        "userInfo": info,
        "object": obj,
        "oldObject": old,
        "dryRun": attributes.dry_run,
        "options": attributes.options or None,
    }


def build_review(version: str, admission_request: Object) -> Object:
    return {"kind": "AdmissionReview", "apiVersion": f"{GROUP}/{version}", "request": admission_request}


def _kind_to_json(kind: GroupVersionKind) -> Object:
    return {"group": kind.group, "version": kind.version, "kind": kind.kind}


def _resource_to_json(group: str, version: str, resource: str) -> Object:
    return {"group": group, "version": version, "resource": resource}


def verify_response(review_body: Object, version: str, uid: str, *, mutating: bool) -> Verdict:
    """Validates a webhook's response and returns its decision.

    Raises: Invalid, with upstream's message.
    """
    response = review_body.get("response")
    if response is None:
        raise InvalidResponse("webhook response was absent")
    parsed_response = _parse_response(response)
    declared_type, patch_type = parsed_response.patchType, ""
    patch = _decode_patch(parsed_response.patch)
    if version == "v1":
        actual_type = str(review_body.get("apiVersion") or ""), str(review_body.get("kind") or "")
        if (parsed_response.uid or "") != uid:
            raise InvalidResponse(f'expected response.uid="{uid}", got "{parsed_response.uid or ""}"')
        if actual_type != (f"{GROUP}/v1", "AdmissionReview"):
            group_version = actual_type[0] or "/"
            if "/" not in group_version:
                group_version = "/" + group_version
            raise InvalidResponse(
                f"expected webhook response of {GROUP}/v1, Kind=AdmissionReview, "
                f"got {group_version}, Kind={actual_type[1]}"
            )
        if mutating:
            if patch and declared_type is None:
                raise InvalidResponse("webhook returned response.patch but not response.patchType")
            if not patch and declared_type is not None:
                raise InvalidResponse("webhook returned response.patchType but not response.patch")
            if patch and not declared_type:
                raise InvalidResponse('webhook returned invalid response.patchType of ""')
            patch_type = declared_type or ""
        else:
            if patch:
                raise InvalidResponse("validating webhook may not return response.patch")
            if declared_type is not None:
                raise InvalidResponse("validating webhook may not return response.patchType")
    elif patch and mutating:
        # v1beta1 ignores the patch type.
        patch_type = JSON_PATCH
    return Verdict(
        allowed=bool(parsed_response.allowed),
        status=None if parsed_response.status is None else msgspec.to_builtins(parsed_response.status),
        patch=patch if mutating else b"",
        patch_type=patch_type,
        warnings=tuple(parsed_response.warnings or ()),
        audit_annotations=parsed_response.auditAnnotations or {},
    )


class _Cause(msgspec.Struct, frozen=True, omit_defaults=True):
    reason: str | None = None
    message: str | None = None
    field: str | None = None


class _Details(msgspec.Struct, frozen=True, omit_defaults=True):
    name: str | None = None
    group: str | None = None
    kind: str | None = None
    uid: str | None = None
    causes: list[_Cause] | None = None
    retryAfterSeconds: int | None = None


class _Status(msgspec.Struct, frozen=True, omit_defaults=True):
    """The Status fields that reach the client. They are typed because some go into headers."""

    message: str | None = None
    reason: str | None = None
    code: int | None = None
    details: _Details | None = None


class _Response(msgspec.Struct, frozen=True):
    uid: str | None = None
    allowed: bool | None = None
    status: _Status | None = None
    patch: str | None = None
    patchType: str | None = None
    auditAnnotations: dict[str, str] | None = None
    warnings: list[str] | None = None


def _parse_response(response: Any) -> _Response:
    try:
        return msgspec.convert(response, _Response)
    except msgspec.ValidationError as error:
        raise InvalidResponse(f"json: cannot unmarshal response: {error}") from error


def _decode_patch(text: str | None) -> bytes:
    try:
        return go_base64.decode_standard(text or "")
    except ValueError as error:
        raise InvalidResponse("illegal base64 data in response.patch") from error


def denial_error(name: str, status: Object | None) -> errors.StatusError:
    """Builds the client's error for a webhook denial."""
    fields: Object = status or {}
    denial_prefix = f'admission webhook "{name}" denied the request'
    code = fields.get("code") or 0
    if not 400 <= code <= 599:
        code = 400 if code < 400 else 500
    reason, message = fields.get("reason") or "", fields.get("message") or ""
    if message:
        text = f"{denial_prefix}: {message}"
    elif reason:
        text = f"{denial_prefix}: {reason}"
    else:
        text = f"{denial_prefix} without explanation"
    return errors.StatusError(code, reason, text, fields.get("details"))


def dry_run_unsupported_error(name: str) -> errors.StatusError:
    return errors.bad_request(f'admission webhook "{name}" does not support dry run')
