"""Kubernetes protobuf bodies, written by hand so that the field numbers are checked independently."""

import pytest

from control_plane.api import codec, protobuf, protobuf_decoder, protobuf_encoder, schema
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object

POD = GroupVersionKind("", "v1", "Pod")


def varint(value: int) -> bytes:
    result = b""
    while value > 0x7F:
        result += bytes((value & 0x7F | 0x80,))
        value >>= 7
    return result + bytes((value,))


def field(number: int, value: bytes | str | int) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value & (1 << 64) - 1)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def body(api_version: str, kind: str, raw: bytes) -> bytes:
    return b"k8s\x00" + field(1, field(1, api_version) + field(2, kind)) + field(2, raw)


def decode(api_version: str, kind: GroupVersionKind, raw: bytes) -> Object:
    return protobuf.decode(body(api_version, kind.kind, raw), kind)


def test_protobuf_pod_decodes_to_same_object_as_json() -> None:
    metadata = field(1, "p") + field(3, "") + field(8, b"") + field(11, field(1, "a") + field(2, "b"))
    probe = field(1, field(2, field(1, "/x") + field(2, field(1, 1) + field(2, 0) + field(3, "web"))))
    resources = field(2, field(1, "cpu") + field(2, field(1, "100m")))
    port = field(1, "web") + field(2, 0) + field(3, 80) + field(4, "TCP") + field(5, "")
    container = field(1, "c") + field(2, "i:1") + field(6, port) + field(8, resources) + field(10, probe)
    volume = field(1, "v") + field(2, field(6, field(1, "s") + field(4, 0)))
    spec = field(1, volume) + field(2, container) + field(4, 0) + field(11, 0)
    obj = decode("v1", POD, field(1, metadata) + field(2, spec) + field(3, b""))
    checked = codec.check(obj, POD).obj
    assert checked["metadata"] == {"name": "p", "labels": {"a": "b"}}
    assert checked["spec"]["terminationGracePeriodSeconds"] == 0, "a pointer's zero is kept"
    assert "hostNetwork" not in checked["spec"], "another zero is what was not said"
    assert checked["spec"]["volumes"] == [{"name": "v", "secret": {"secretName": "s", "optional": False}}]
    assert checked["spec"]["containers"] == [
        {
            "name": "c",
            "image": "i:1",
            "ports": [{"name": "web", "containerPort": 80, "protocol": "TCP"}],
            "resources": {"requests": {"cpu": "100m"}},
            "livenessProbe": {"httpGet": {"path": "/x", "port": "web"}},
        }
    ]


def test_protobuf_decodes_bytes_times_negative_numbers_and_wrapped_lists() -> None:
    secret = decode(
        "v1", GroupVersionKind("", "v1", "Secret"), field(2, field(1, "k") + field(2, b"\xff\x00"))
    )
    assert secret["data"] == {"k": "/wA="}
    lease = decode(
        "coordination.k8s.io/v1",
        GroupVersionKind("coordination.k8s.io", "v1", "Lease"),
        field(
            2, field(3, field(1, -62_135_596_798)) + field(4, field(1, 1_700_000_000) + field(2, 123_456_000))
        ),
    )
    assert lease["spec"] == {
        "acquireTime": "0001-01-01T00:00:02.000000Z",
        "renewTime": "2023-11-14T22:13:20.123456Z",
    }
    kind = GroupVersionKind("scheduling.k8s.io", "v1", "PriorityClass")
    assert decode("scheduling.k8s.io/v1", kind, field(2, -10))["value"] == -10
    review = GroupVersionKind("authorization.k8s.io", "v1", "SubjectAccessReview")
    extra = field(5, field(1, "scopes") + field(2, field(1, "a") + field(1, "b")))
    assert decode("authorization.k8s.io/v1", review, field(2, extra))["spec"]["extra"] == {
        "scopes": ["a", "b"]
    }


def test_protobuf_round_trips_eviction_responders_field() -> None:
    """Numbers: evictionResponders is 44 of PodSpec, name 1 and priority 2 of its items."""
    responder = field(44, field(1, "example.com/r") + field(2, 0))
    obj = decode("v1", POD, field(2, responder))
    assert obj["spec"]["evictionResponders"] == [{"name": "example.com/r", "priority": 0}]
    assert responder in protobuf.encode(obj)


def test_unknown_protobuf_fields_are_skipped() -> None:
    """ObjectMeta's 15 is clusterName, which clients before 1.24 always send."""
    spec = field(999, "x") + field(998, 3) + field(10, "n")
    obj = decode("v1", POD, field(1, field(1, "a") + field(15, "")) + field(2, spec))
    assert (obj["metadata"], obj["spec"]) == ({"name": "a"}, {"nodeName": "n", "containers": None})


@pytest.mark.parametrize("data", [b"{}", b"k8s\x00\xff", b"k8s\x00" + field(2, b"\x12\xff")])
def test_malformed_protobuf_returns_400(data: bytes) -> None:
    with pytest.raises(StatusError) as raised:
        protobuf.decode(data, POD)
    assert raised.value.code == 400


@pytest.mark.parametrize("read", [lambda data: protobuf.decode(data, POD), protobuf.decode_stored])
def test_each_invalid_utf8_byte_in_a_protobuf_string_is_replaced(read) -> None:
    """Go cuts messages in the middle of a character, and passes on whatever a probe has printed."""
    text, expected = "é€".encode()[:-1] + b" \xff", "é\ufffd\ufffd \ufffd"
    probe = field(1, field(2, field(2, field(1, 1) + field(3, text))))
    metadata = field(1, "p") + field(12, field(1, text) + field(2, text))
    raw = (
        field(1, metadata) + field(2, field(2, field(3, text) + field(10, probe))) + field(3, field(3, text))
    )
    pod = read(body("v1", "Pod", raw))
    (container,) = pod["spec"]["containers"]
    assert pod["metadata"]["annotations"] == {expected: expected}
    assert (container["command"], container["livenessProbe"]["httpGet"]["port"]) == ([expected], expected)
    assert pod["status"]["message"] == expected


@pytest.mark.parametrize(
    "properties",
    [
        {"additionalProperties": True, "additionalItems": False},
        {"additionalProperties": {"type": "string"}},
        {"items": {"type": "string"}},
        {"items": [{"type": "string"}, {"type": "integer"}]},
        {"dependencies": {"a": ["b", "c"], "d": {"type": "object"}}},
    ],
)
def test_each_alternative_of_a_schema_union_survives_a_round_trip(properties: Object) -> None:
    data = protobuf_encoder.message_encoder(schema.JSON_SCHEMA_PROPS)(properties)
    assert protobuf_decoder.read_body(schema.JSON_SCHEMA_PROPS, data) == properties
