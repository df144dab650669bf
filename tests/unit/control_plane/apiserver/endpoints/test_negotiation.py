"""Accept headers that real clients send, and the format that each gets."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.endpoints import negotiation

JSON, YAML = negotiation.JSON, negotiation.YAML


@pytest.mark.parametrize(
    ("accept", "media", "transform"),
    [
        ("", JSON, ""),
        ("*/*", JSON, ""),
        ("application/json, */*", JSON, ""),
        ("application/vnd.kubernetes.protobuf,application/json", JSON, ""),
        ("application/vnd.kubernetes.protobuf, */*", JSON, ""),
        ("application/yaml", YAML, ""),
        ("application/json;q=0.5, application/yaml;q=0.9", YAML, ""),
        ("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", JSON, "Table"),
        ("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", JSON, ""),
        ("application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io", JSON, "PartialObjectMetadata"),
        ("application/json;stream=watch", JSON, ""),
    ],
)
def test_first_supported_accept_type_is_selected(accept: str, media: str, transform: str) -> None:
    form = negotiation.negotiate(accept)
    assert (form.media, form.transform) == (media, transform)


@pytest.mark.parametrize(
    "accept", ["application/vnd.kubernetes.protobuf", "text/html", "application/json;q=0"]
)
def test_unsupported_accept_header_error_lists_supported_types(accept: str) -> None:
    with pytest.raises(StatusError) as raised:
        negotiation.negotiate(accept)
    assert raised.value.code == 406
    assert raised.value.message.startswith("only the following media types are accepted: application/json")
    assert "details" not in raised.value.status


def test_table_request_for_resource_without_columns_returns_406() -> None:
    table = "application/json;as=Table;v=v1;g=meta.k8s.io"
    assert negotiation.negotiate(f"{table},application/json", transforms=negotiation.NO_TABLE).transform == ""
    with pytest.raises(StatusError) as raised:
        negotiation.negotiate(table, transforms=negotiation.NO_TABLE)
    assert raised.value.code == 406


PROTOBUF = negotiation.PROTOBUF
_TABLE = "as=Table;v=v1;g=meta.k8s.io"
_PARTIAL = "as=PartialObjectMetadata;v=v1;g=meta.k8s.io"


@pytest.mark.parametrize(
    ("accept", "media", "transform"),
    [
        (PROTOBUF, PROTOBUF, ""),
        (f"{PROTOBUF},{JSON}", PROTOBUF, ""),
        (f"{JSON},{PROTOBUF}", JSON, ""),
        (f"{PROTOBUF};q=0.5,{JSON};q=0.8", JSON, ""),
        (f"*/*,{PROTOBUF}", PROTOBUF, ""),
        (f"application/*,{PROTOBUF};q=0.9", JSON, ""),
        (f"{PROTOBUF};stream=watch", PROTOBUF, ""),
        (f"{PROTOBUF};stream=other,{JSON}", JSON, ""),
        (f"{PROTOBUF};{_TABLE},{JSON};{_TABLE}", JSON, "Table"),
        (f"{PROTOBUF};{_PARTIAL},{JSON};{_PARTIAL}", PROTOBUF, "PartialObjectMetadata"),
    ],
)
def test_built_in_kinds_can_be_negotiated_as_protobuf(accept: str, media: str, transform: str) -> None:
    form = negotiation.negotiate(accept, protobuf=True)
    assert (form.media, form.transform) == (media, transform)


def test_custom_resources_support_protobuf_only_for_partial_metadata() -> None:
    assert negotiation.negotiate(f"{PROTOBUF};{_PARTIAL}").media == PROTOBUF
    assert negotiation.negotiate(f"{PROTOBUF},{JSON}").media == JSON


def test_status_errors_use_plain_media_type_that_client_accepts() -> None:
    assert negotiation.status_media_type(f"{PROTOBUF};{_PARTIAL},{JSON}") == JSON
    assert negotiation.status_media_type(PROTOBUF) == PROTOBUF
    assert negotiation.status_media_type("text/html") == JSON


def test_partial_object_metadata_list_is_accepted_only_for_lists() -> None:
    accept = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io"
    assert negotiation.negotiate(accept, True).transform == "PartialObjectMetadata"
    with pytest.raises(StatusError):
        negotiation.negotiate(accept)


def test_json_is_pretty_printed_for_curl_but_not_for_kubectl() -> None:
    assert negotiation.negotiate_resource_format({"user-agent": "curl/8"}, {}).pretty
    assert not negotiation.negotiate_resource_format({"user-agent": "kubectl/v1.37"}, {}).pretty
    assert negotiation.negotiate_resource_format({"user-agent": "kubectl/v1.37"}, {"pretty": ["true"]}).pretty
