"""Decides which CRD groups need the ``api-approved.kubernetes.io`` annotation, and checks its value.

Source: kubernetes/apiextensions-apiserver pkg/controller/apiapproval, pkg/apihelpers/helpers.go.
"""

from collections.abc import Mapping
from urllib.parse import urlsplit

import msgspec

APPROVED_ANNOTATION = "api-approved.kubernetes.io"
_PROTECTED_GROUPS = ("k8s.io", "kubernetes.io")
_APPROVAL_HINT = "see https://github.com/kubernetes/enhancements/pull/1111"


# -- approval of protected groups


def is_protected_group(group: str) -> bool:
    return any(group == name or group.endswith(f".{name}") for name in _PROTECTED_GROUPS)


def approval_state(annotations: Mapping[str, str] | None) -> tuple[str, str]:
    """Returns the API approval state (Approved, Bypassed, Invalid or Missing) and its message."""
    text = (annotations or {}).get(APPROVED_ANNOTATION) or ""
    prefix = f'protected groups must have approval annotation "{APPROVED_ANNOTATION}"'
    if not text:
        return "Missing", f"{prefix}, {_APPROVAL_HINT}"
    try:
        parts = urlsplit(text)
    except ValueError:
        parts = urlsplit("")
    if parts.netloc and parts.scheme:
        return "Approved", f"approved in {text}"
    if text.startswith("unapproved"):
        return "Bypassed", f"not approved: {msgspec.json.encode(text).decode()}"
    return "Invalid", f'{prefix} with either a URL or a reason starting with "unapproved", {_APPROVAL_HINT}'
