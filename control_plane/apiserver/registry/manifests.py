"""Defaults and validates objects from static manifests as if they were being created."""

from control_plane.api import codec, errors, meta, scheme
from control_plane.api.meta import Object
from control_plane.apiserver.registry import strategies
from control_plane.apiserver.registry.validation import objectmeta


def check(document: Object) -> Object:
    """Returns the object with its defaults.

    Raises: StatusError for a kind that is not built in, an unknown field or an invalid object.
    """
    kind = meta.gvk_of(document)
    resource = scheme.resource_for_kind(*kind)
    if resource is None:
        raise errors.bad_request(f'no kind "{kind.kind}" is registered for version "{kind.api_version}"')
    decoded_manifest = codec.check(document, kind)
    if decoded_manifest.unknown_fields:
        raise codec.strict_error(decoded_manifest, kind)
    obj, strategy = decoded_manifest.obj, strategies.strategy_for(resource, event_ttl=0)
    strategy.default(obj)
    metadata = obj.setdefault("metadata", {})
    field_errors = objectmeta.validate_object_meta(metadata, resource.namespaced, strategy.check_name)
    field_errors += strategy.validate(obj)
    if field_errors:
        raise errors.invalid(resource.kind, metadata.get("name") or "", field_errors, resource.group)
    return obj
