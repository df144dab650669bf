"""Decodes request bodies of built-in kinds according to their schemas."""

from control_plane.api import codec, conversion, protobuf, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured_schema


def decode(
    data: bytes, content_type: str, kind: GroupVersionKind, *, check_duplicates: bool = False
) -> codec.Decoded:
    """A request body in JSON, YAML or protobuf. Raises StatusError 400 or 415."""
    if content_type.startswith(protobuf.MEDIA_TYPE):
        return codec.check(protobuf.decode(data, kind), kind)
    return codec.decode(
        data, kind, content_type=content_type or codec.JSON, check_duplicates=check_duplicates
    )


class BuiltinCoding:
    """The part of ``interface.Registry`` that reads bodies, for built-in kinds."""

    kind: GroupVersionKind

    def decode(self, data: bytes, content_type: str, *, check_duplicates: bool) -> codec.Decoded:
        return decode(data, content_type, self.kind, check_duplicates=check_duplicates)

    def check(self, obj: Object) -> codec.Decoded:
        return codec.check(obj, self.kind)

    @property
    def field_type(self) -> structured_schema.Type | None:
        return structured_schema.builtin_type(self.kind)

    async def convert_to_version(
        self, obj: Object, version: str
    ) -> tuple[Object, structured_schema.Type] | None:
        group, _, name = version.rpartition("/")
        kind = GroupVersionKind(group, name, self.kind.kind)
        source, target = scheme.resource_for_kind(*self.kind), scheme.resource_for_kind(*kind)
        if source is None or target is None or source.storage_prefix != target.storage_prefix:
            return None
        target_type = structured_schema.builtin_type(kind)
        if target_type is None:
            return None
        if not obj:
            return obj, target_type
        return conversion.convert_version(obj, source, target), target_type
