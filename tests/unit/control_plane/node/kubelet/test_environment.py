"""The environment of containers, service variables and expansion."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from control_plane.node.kubelet import environment, variable_expansion
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation

FACTS = environment.Facts(
    node_name="node-1",
    host_ips=("192.0.2.1",),
    pod_ips=("10.0.0.9",),
    allocatable={"memory": "4Gi", "cpu": "2"},
)
OBJECTS: dict[tuple[str, str], dict[str, Any]] = {
    ("ConfigMap", "cm"): {"data": {"key": "value", "bad=key": "x"}},
    ("Secret", "sec"): {"data": {"pw": base64.b64encode(b"hidden").decode()}},
    ("Secret", "raw"): {"data": {"key": base64.b64encode(b"\xff\x00").decode()}},
}


def made(
    container: dict[str, Any], services: tuple[dict[str, Any], ...] = (), **spec: Any
) -> environment.Environment:
    pod = {"metadata": {"name": "p", "namespace": "ns", "uid": "u", "labels": {"app": "x"}}, "spec": spec}

    def lookup(kind: str, name: str) -> dict[str, Any] | None:
        return OBJECTS.get((kind, name))

    def file_value(volume: str, path: str, key: str) -> str:
        return {("v", "env", "A"): "x"}.get((volume, path, key), "")

    return environment.make(pod, {"name": "c", **container}, FACTS, services, lookup, file_value)


def from_field(path: str) -> dict[str, Any]:
    return {"name": "V", "valueFrom": {"fieldRef": {"fieldPath": path}}}


def service(name: str, namespace: str, address: str = "10.96.0.5") -> dict[str, Any]:
    ports = [{"name": "web", "port": 80, "protocol": "TCP"}]
    return {
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"clusterIP": address, "ports": ports},
    }


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("metadata.name", "p"),
        ("metadata.namespace", "ns"),
        ("metadata.labels['app']", "x"),
        ("spec.nodeName", "node-1"),
        ("status.hostIP", "192.0.2.1"),
        ("status.podIP", "10.0.0.9"),
    ],
)
def test_fields_of_the_pod_become_values(path: str, value: str) -> None:
    assert made({"env": [from_field(path)]}).values["V"] == value


def test_bytes_of_a_secret_reach_the_container_as_they_are() -> None:
    reference = {"secretKeyRef": {"name": "raw", "key": "key"}}
    entries = [{"name": "RAW", "valueFrom": reference}, {"name": "TWICE", "value": "$(RAW)$(RAW)"}]
    values = made({"env": entries}).values
    given = cri_translation.Inputs(image=cri.Image(id="i"), environment=values, mounts=())
    node = cri_translation.Node(name="n", memory_capacity=1, root_dir="/r")
    spec = {"name": "c", "command": ["show", "$(RAW)"]}
    config = cri_translation.container({"metadata": {}, "spec": {"containers": [spec]}}, spec, given, node)
    assert {one.key: one.value for one in config.envs} == {"RAW": b"\xff\x00", "TWICE": b"\xff\x00" * 2}
    assert list(config.command) == ["show", "\ufffd\x00"]


def test_a_path_that_is_none_is_refused() -> None:
    with pytest.raises(environment.ContainerEnvError, match=r"unsupported fieldPath: spec\.secret"):
        made({"env": [from_field("spec.secret")]})


def test_a_missing_limit_is_what_the_node_can_give_in_units_of_the_divisor() -> None:
    limit = {"name": "V", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}}
    assert made({"env": [limit]}).values["V"] == "4096"
    own = made({"env": [limit], "resources": {"limits": {"memory": "1500Ki"}}})
    assert own.values["V"] == "2"


def test_a_pods_own_limit_stands_for_that_of_its_containers() -> None:
    limit = {"name": "V", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}}
    assert made({"env": [limit]}, resources={"limits": {"memory": "64Mi"}}).values["V"] == "64"


def test_a_file_of_a_volume_gives_values_too() -> None:
    reference = {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "A"}}
    entries = [{"name": "V", "valueFrom": reference}, {"name": "W", "value": "$(V)$(V)"}]
    assert made({"env": entries}).values == {"V": "x", "W": "xx"}


def test_objects_are_read_whole_or_by_key_and_later_entries_win() -> None:
    result = made(
        {
            "envFrom": [{"prefix": "P_", "configMapRef": {"name": "cm"}}, {"secretRef": {"name": "sec"}}],
            "env": [{"name": "pw", "value": "own"}, {"name": "X", "value": "$(P_key) $(pw) $(none) $$(pw)"}],
        }
    )
    assert result.values == {"P_key": "value", "pw": "own", "X": "value own $(none) $(pw)"}
    assert result.skipped == ("bad=key",)


@pytest.mark.parametrize(
    ("reference", "message"),
    [
        ({"configMapKeyRef": {"name": "no", "key": "k"}}, 'configmap "no" not found'),
        ({"secretKeyRef": {"name": "sec", "key": "k"}}, "couldn't find key k in Secret ns/sec"),
        (
            {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "B"}},
            'environment variable key "B" not found in file "env"',
        ),
    ],
)
def test_what_is_missing_is_named_unless_it_is_optional(reference: dict[str, Any], message: str) -> None:
    with pytest.raises(environment.ContainerEnvError) as caught:
        made({"env": [{"name": "V", "valueFrom": reference}]})
    assert str(caught.value) == message
    kind = next(iter(reference))
    optional = {kind: {**reference[kind], "optional": True}}
    assert "V" not in made({"env": [{"name": "V", "valueFrom": optional}]}).values


def test_services_of_the_namespace_and_the_api_server_are_announced() -> None:
    services = (service("my-web", "ns"), service("other", "elsewhere"), service("kubernetes", "default"))
    values = made({}, services).values
    assert values["MY_WEB_SERVICE_HOST"] == "10.96.0.5"
    assert values["MY_WEB_SERVICE_PORT_WEB"] == "80"
    assert values["MY_WEB_PORT_80_TCP"] == "tcp://10.96.0.5:80"
    assert "KUBERNETES_SERVICE_HOST" in values
    assert not any(name.startswith("OTHER") for name in values)


def test_without_service_links_only_the_api_server_is_announced() -> None:
    values = made(
        {}, (service("my-web", "ns"), service("kubernetes", "default")), enableServiceLinks=False
    ).values
    assert not any(name.startswith("MY_WEB") for name in values)
    assert "KUBERNETES_SERVICE_PORT" in values


@pytest.mark.parametrize(
    ("text", "expanded"),
    [
        ("$(A)", "1"),
        ("$$(A)", "$(A)"),
        ("$(B)", "$(B)"),
        ("a$", "a$"),
        ("$x", "$x"),
        ("$(A", "$(A"),
        ("$$$(A)", "$1"),
    ],
)
def test_expansion_follows_its_grammar(text: str, expanded: str) -> None:
    assert variable_expansion.expand(text, {"A": "1"}) == expanded


@pytest.mark.parametrize(
    ("resource", "expected"), [("limits.memory", "1024"), ("limits.cpu", "4"), ("limits.hugepages-2Mi", "0")]
)
def test_a_zero_or_missing_limit_is_the_allocatable_amount_except_for_huge_pages(resource, expected):
    container = {"name": "c", "resources": {"limits": {"memory": "0"}}}
    allocatable = {"memory": "1Ki", "cpu": "4", "hugepages-2Mi": "4Mi"}
    assert environment.resource_value(container, {"resource": resource}, allocatable) == expected
