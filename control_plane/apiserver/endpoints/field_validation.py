"""Decides whether unknown and duplicate fields are rejected, reported as warnings or ignored.

Source: k8s.io/apiserver/pkg/endpoints/handlers (create.go, update.go, delete.go).
"""

from control_plane.api import codec, meta
from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestContext


def enforce_field_validation(
    context: RequestContext, decoded: codec.Decoded, kind: meta.GroupVersionKind, field_validation: str
) -> Object:
    """Returns the decoded object, and rejects, reports or ignores unknown fields as requested."""
    context.off = decoded.off
    is_clean = not (decoded.unknown_fields or decoded.duplicate_fields or decoded.repeated_keys)
    if is_clean or field_validation == "Ignore":
        return decoded.obj
    if field_validation == "Strict":
        raise codec.strict_error(decoded, kind)
    context.warnings.extend(decoded.strict_errors)
    return decoded.obj
