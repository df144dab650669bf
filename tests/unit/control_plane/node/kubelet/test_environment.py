"""The environment of containers, service variables and expansion."""

import base64
from typing import Any

import pytest

from control_plane.node.kubelet import downward_api, environment, environment_errors, variable_expansion
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation

FACTS = downward_api.DownwardApiValues(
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


def build_environment(
    container: dict[str, Any], services: tuple[dict[str, Any], ...] = (), **spec: Any
) -> environment.Environment:
    pod = {"metadata": {"name": "p", "namespace": "ns", "uid": "u", "labels": {"app": "x"}}, "spec": spec}

    def lookup(kind: str, name: str) -> dict[str, Any] | None:
        return OBJECTS.get((kind, name))

    def file_value(volume: str, path: str, key: str) -> str:
        return {("v", "env", "A"): "x"}.get((volume, path, key), "")

    return environment.build_environment(pod, {"name": "c", **container}, FACTS, services, lookup, file_value)


def field_ref_env(path: str) -> dict[str, Any]:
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
def test_field_ref_resolves_pod_fields(path: str, value: str) -> None:
    assert build_environment({"env": [field_ref_env(path)]}).values["V"] == value


def test_binary_secret_value_reaches_container_env_unchanged() -> None:
    reference = {"secretKeyRef": {"name": "raw", "key": "key"}}
    entries = [{"name": "RAW", "valueFrom": reference}, {"name": "TWICE", "value": "$(RAW)$(RAW)"}]
    values = build_environment({"env": entries}).values
    inputs = cri_translation.Inputs(image=cri.Image(id="i"), environment=values, mounts=())
    node = cri_translation.Node(name="n", memory_capacity=1, root_dir="/r")
    spec = {"name": "c", "command": ["show", "$(RAW)"]}
    config = cri_translation.build_container_config(
        {"metadata": {}, "spec": {"containers": [spec]}}, spec, inputs, node
    )
    assert {env.key: env.value for env in config.envs} == {"RAW": b"\xff\x00", "TWICE": b"\xff\x00" * 2}
    assert list(config.command) == ["show", "\ufffd\x00"]


def test_unsupported_field_path_is_rejected() -> None:
    with pytest.raises(environment_errors.ContainerEnvError, match=r"unsupported fieldPath: spec\.secret"):
        build_environment({"env": [field_ref_env("spec.secret")]})


def test_resource_field_ref_without_limit_uses_node_allocatable() -> None:
    limit = {"name": "V", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}}
    assert build_environment({"env": [limit]}).values["V"] == "4096"
    with_limit = build_environment({"env": [limit], "resources": {"limits": {"memory": "1500Ki"}}})
    assert with_limit.values["V"] == "2"


def test_resource_field_ref_falls_back_to_pod_level_limit() -> None:
    limit = {"name": "V", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}}
    assert build_environment({"env": [limit]}, resources={"limits": {"memory": "64Mi"}}).values["V"] == "64"


def test_file_key_ref_reads_value_from_volume() -> None:
    reference = {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "A"}}
    entries = [{"name": "V", "valueFrom": reference}, {"name": "W", "value": "$(V)$(V)"}]
    assert build_environment({"env": entries}).values == {"V": "x", "W": "xx"}


def test_env_from_and_key_refs_are_merged_and_later_entries_win() -> None:
    result = build_environment(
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
def test_missing_env_reference_is_error_unless_optional(reference: dict[str, Any], message: str) -> None:
    with pytest.raises(environment_errors.ContainerEnvError) as caught:
        build_environment({"env": [{"name": "V", "valueFrom": reference}]})
    assert str(caught.value) == message
    kind = next(iter(reference))
    optional = {kind: {**reference[kind], "optional": True}}
    assert "V" not in build_environment({"env": [{"name": "V", "valueFrom": optional}]}).values


def test_service_env_vars_cover_own_namespace_and_api_server() -> None:
    services = (service("my-web", "ns"), service("other", "elsewhere"), service("kubernetes", "default"))
    values = build_environment({}, services).values
    assert values["MY_WEB_SERVICE_HOST"] == "10.96.0.5"
    assert values["MY_WEB_SERVICE_PORT_WEB"] == "80"
    assert values["MY_WEB_PORT_80_TCP"] == "tcp://10.96.0.5:80"
    assert "KUBERNETES_SERVICE_HOST" in values
    assert not any(name.startswith("OTHER") for name in values)


def test_disabled_service_links_leave_only_api_server_env_vars() -> None:
    values = build_environment(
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
def test_variable_references_are_expanded_and_escaped(text: str, expanded: str) -> None:
    assert variable_expansion.expand(text, {"A": "1"}) == expanded


@pytest.mark.parametrize(
    ("resource", "expected"), [("limits.memory", "1024"), ("limits.cpu", "4"), ("limits.hugepages-2Mi", "0")]
)
def test_zero_or_missing_limit_resolves_to_allocatable_except_huge_pages(resource, expected):
    container = {"name": "c", "resources": {"limits": {"memory": "0"}}}
    allocatable = {"memory": "1Ki", "cpu": "4", "hugepages-2Mi": "4Mi"}
    assert downward_api.resolve_resource_field_ref(container, {"resource": resource}, allocatable) == expected
