"""Content negotiation: chooses the response format from the Accept header.

The media types are JSON, YAML and, for built-in kinds, protobuf. Objects can be requested as ``Table`` or
``PartialObjectMetadata``. Tables are never protobuf, metadata always can be, and watches are never YAML. An
unsupported choice falls through to the client's next one.

Source: k8s.io/apiserver/pkg/endpoints/handlers/negotiation, handlers/rest.go (AllowsMediaTypeTransform).
"""

from collections.abc import Mapping

import msgspec

from control_plane.api import errors, limits, memo, protobuf

JSON = "application/json"
YAML = "application/yaml"
PROTOBUF = protobuf.MEDIA_TYPE
MEDIA_TYPES = (JSON, YAML)
STREAM = ";stream=watch"
_MEDIA_TYPE_ALIASES = {
    JSON: JSON,
    YAML: YAML,
    "text/yaml": YAML,
    "application/x-yaml": YAML,
    PROTOBUF: PROTOBUF,
}
_TRANSFORMS = {
    "Table": ("v1", "v1beta1"),
    "PartialObjectMetadata": ("v1", "v1beta1"),
    "PartialObjectMetadataList": ("v1", "v1beta1"),
}
ALL_TRANSFORMS = frozenset(_TRANSFORMS)
#: Resources that are never stored, such as reviews and bindings, have no table form.
NO_TABLE = ALL_TRANSFORMS - {"Table"}
_PRETTY_AGENTS = ("curl", "Wget", "Mozilla/5.0")


class ResponseFormat(msgspec.Struct, frozen=True):
    """A negotiated response format.

    ``transform`` is empty, Table or PartialObjectMetadata, in meta.k8s.io ``version``. ``include`` is a
    Table's includeObject: Metadata, Object or None.
    """

    media: str = JSON
    transform: str = ""
    version: str = "v1"
    include: str = "Metadata"
    pretty: bool = False

    @property
    def is_plain_json(self) -> bool:
        """Whether the stored bytes can be sent unchanged."""
        return self.media == JSON and not self.transform and not self.pretty


PLAIN = ResponseFormat()


class _Clause(msgspec.Struct, frozen=True):
    """One media range of an Accept header."""

    media: str
    parameters: dict[str, str]
    quality: float

    @property
    def sort_key(self) -> tuple[float, bool, bool]:
        """The sort key: by quality, with wildcards last."""
        return -self.quality, self.media == "*/*", self.media.endswith("/*")


@memo.bounded_cache(1024)
def negotiate(
    accept: str,
    is_list: bool = False,
    protobuf: bool = False,
    stream: bool = False,
    transforms: frozenset[str] = ALL_TRANSFORMS,
) -> ResponseFormat:
    """Returns the best supported format, by quality and then in the client's order.

    ``protobuf`` and ``transforms`` say what the kind supports, and ``stream`` marks a watch.

    Raises: StatusError 406.
    """
    if not accept:
        return PLAIN
    for clause in _parse_accept_header(accept):
        if clause.parameters.get("as", "") not in ("", *transforms):
            continue
        response_format = _format_for_clause(clause, is_list, protobuf, stream)
        if response_format is not None:
            return response_format
    if stream:
        # Upstream negotiates a list first, so its error comes first.
        negotiate(accept, is_list, protobuf, False, transforms)
        raise errors.not_acceptable((JSON + STREAM, PROTOBUF + STREAM) if protobuf else (JSON + STREAM,))
    raise errors.not_acceptable((*MEDIA_TYPES, PROTOBUF) if protobuf else MEDIA_TYPES)


@memo.bounded_cache(512)
def check_acceptable_media_types(accept: str, collection: bool) -> None:
    """Applies the Accept check that upstream's router runs on built-in resources before negotiation.

    Raises: StatusError 406.
    Source: go-restful jsr311.go (detectRoute).
    """
    available_types = (JSON, YAML, PROTOBUF, *((JSON + STREAM, PROTOBUF + STREAM) if collection else ()))
    for media_range in media_ranges(accept):
        if media_range.partition(";")[0].strip(" ") in ("*/*", *available_types):
            return
    available_text = ", ".join(available_types)
    raise errors.StatusError(
        406,
        "NotAcceptable",
        f"406: Not Acceptable\n\nAvailable representations: {available_text}",
        routed=True,
    )


@memo.bounded_cache(512)
def status_media_type(accept: str) -> str:
    """Returns the media type for a Status, falling back to JSON.

    Source: k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go (WriteObjectNegotiated).
    """
    for clause in _parse_accept_header(accept):
        media_type = (
            "" if "as" in clause.parameters or clause.quality <= 0 else _canonical_media_type(clause.media)
        )
        if media_type:
            return media_type
    return JSON


def media_ranges(accept: str) -> list[str]:
    """The media ranges in the part of an Accept header that is parsed."""
    return accept[: limits.PARSED_HEADER_BYTES].split(",")


def _parse_accept_header(accept_header: str) -> list[_Clause]:
    return sorted(
        (_parse_clause(media_range) for media_range in media_ranges(accept_header) if media_range.strip()),
        key=lambda clause: clause.sort_key,
    )


def _format_for_clause(
    clause: _Clause, is_list: bool, allow_protobuf: bool, is_stream: bool
) -> ResponseFormat | None:
    media_type, parameters = _canonical_media_type(clause.media), clause.parameters
    if clause.quality <= 0 or not media_type or (is_stream and media_type == YAML):
        return None
    if parameters.get("stream", "watch") != "watch":
        return None
    pretty = parameters.get("pretty") == "1" and media_type == JSON and not is_stream
    kind = parameters.get("as", "")
    if not kind and ("g" in parameters or "v" in parameters):
        return None
    if not kind:
        return (
            ResponseFormat(media=media_type, pretty=pretty)
            if media_type != PROTOBUF or allow_protobuf
            else None
        )
    version = parameters.get("v", "")
    if parameters.get("g", "") != "meta.k8s.io" or version not in _TRANSFORMS.get(kind, ()):
        return None
    if kind == "Table":
        is_supported = media_type != PROTOBUF
    else:
        is_supported, kind = kind.endswith("List") == is_list, "PartialObjectMetadata"
    return (
        ResponseFormat(media=media_type, transform=kind, version=version, pretty=pretty)
        if is_supported
        else None
    )


def _parse_clause(text: str) -> _Clause:
    media_type, *rest = (parameter.strip() for parameter in text.split(";"))
    parameters: dict[str, str] = {}
    quality = 1.0
    for parameter in rest:
        name, _, value = parameter.partition("=")
        if name == "q":
            try:
                quality = float(value)
            except ValueError:
                quality = 0.0
        else:
            parameters[name] = value.strip('"')
    return _Clause(media_type.lower(), parameters, quality)


def _canonical_media_type(media_type: str) -> str:
    return JSON if media_type in ("*/*", "application/*") else _MEDIA_TYPE_ALIASES.get(media_type, "")


def wants_pretty_output(query: Mapping[str, list[str]], user_agent: str) -> bool:
    values = query.get("pretty")
    if values:
        return values[0] not in ("0", "f", "F", "false", "FALSE", "False")
    return user_agent.startswith(_PRETTY_AGENTS)


def negotiate_non_resource_format(headers: dict[str, str], query: Mapping[str, list[str]]) -> ResponseFormat:
    """Negotiates the format for a non-resource path.

    Raises: StatusError 406.
    """
    response_format = negotiate(headers.get("accept", ""), transforms=frozenset())
    pretty = wants_pretty_output(query, headers.get("user-agent", ""))
    return msgspec.structs.replace(response_format, pretty=True) if pretty else response_format


def negotiate_resource_format(
    headers: dict[str, str],
    query: Mapping[str, list[str]],
    *,
    is_list: bool = False,
    watch: bool = False,
    protobuf: bool = False,
    transforms: frozenset[str] = ALL_TRANSFORMS,
) -> ResponseFormat:
    """Negotiates the format for a resource request. The options are those of ``negotiate``.

    Raises: StatusError 406 (no form in common) or 400 (bad includeObject).
    """
    accept_header = headers.get("accept", "")
    if (
        not query
        and accept_header in ("application/json", "*/*", "")
        and not headers.get("user-agent", "").startswith(_PRETTY_AGENTS)
    ):
        return PLAIN
    # A watch of metadata sends single objects, but is a request to a collection: clients use either name.
    try:
        response_format = negotiate(accept_header, is_list and not watch, protobuf, watch, transforms)
    except errors.StatusError:
        if not watch:
            raise
        response_format = negotiate(accept_header, True, protobuf, True, transforms)
    include_object = query.get("includeObject", [""])[0]
    if response_format.transform == "Table" and include_object:
        if include_object not in ("None", "Metadata", "Object"):
            raise errors.bad_request(
                f'Unable to convert to Table as requested: includeObject: Invalid value: "{include_object}": '
                "must be 'Metadata', 'Object', 'None', or empty"
            )
        response_format = msgspec.structs.replace(response_format, include=include_object)
    if (
        not watch
        and response_format.media != PROTOBUF
        and wants_pretty_output(query, headers.get("user-agent", ""))
    ):
        response_format = msgspec.structs.replace(response_format, pretty=True)
    return response_format
