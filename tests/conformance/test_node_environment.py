"""What a container finds in its environment, command and sub paths.

Source: test/e2e/common/node/{downwardapi,configmap,secrets,expansion,pods}.go.
"""

import pytest

from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, container, eventually, pod, service

conformance = pytest.mark.conformance


def _field_ref(path: str) -> Object:
    return {"valueFrom": {"fieldRef": {"fieldPath": path}}}


def _resource_field_ref(name: str, **fields: str) -> Object:
    return {"valueFrom": {"resourceFieldRef": {"resource": name, **fields}}}


def _parse_env_output(output: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in output.splitlines())


@conformance(
    "[sig-node] Downward API should provide pod name, namespace and IP address as env vars",
    "[sig-node] Downward API should provide host IP as an env var",
    "[sig-node] Downward API should provide hostIPs as an env var",
    "[sig-node] Downward API should provide pod UID as env vars",
    "[sig-node] Downward API should provide container's limits.cpu/memory and requests.cpu/memory as env vars",
    "[sig-node] Downward API should provide default limits.cpu/memory from node allocatable",
)
def test_downward_api_exposes_pod_fields_and_resources_as_env_vars(shared: Namespace) -> None:
    sources = {
        "NAME": _field_ref("metadata.name"),
        "SPACE": _field_ref("metadata.namespace"),
        "IP": _field_ref("status.podIP"),
        "HOST": _field_ref("status.hostIP"),
        "HOSTS": _field_ref("status.hostIPs"),
        "UID": _field_ref("metadata.uid"),
        "CPU_LIMIT": _resource_field_ref("limits.cpu"),
        "MEMORY_LIMIT": _resource_field_ref("limits.memory"),
        "CPU_REQUEST": _resource_field_ref("requests.cpu"),
        "MEMORY_REQUEST": _resource_field_ref("requests.memory"),
    }
    env = [{"name": name, **source} for name, source in sources.items()]
    limits = {"cpu": "1250m", "memory": "64Mi"}
    body = pod(
        unique_name("downward"),
        shell(
            "env", "set", env=env, resources={"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": limits}
        ),
        shell("env", "unset", env=env),
        restartPolicy="Never",
    )
    outputs = {name: _parse_env_output(text) for name, text in shared.outputs(body).items()}
    live_pod = shared.pod(body["metadata"]["name"])
    allocatable = shared.api.get(f"/api/v1/nodes/{live_pod['spec']['nodeName']}")["status"]["allocatable"]
    expected_env = {
        "NAME": live_pod["metadata"]["name"],
        "SPACE": shared.name,
        "IP": live_pod["status"]["podIP"],
        "HOST": live_pod["status"]["hostIP"],
        "HOSTS": live_pod["status"]["hostIP"],
        "UID": live_pod["metadata"]["uid"],
    }
    sizes = {"CPU_LIMIT": "2", "MEMORY_LIMIT": "67108864", "CPU_REQUEST": "1", "MEMORY_REQUEST": "33554432"}
    assert (expected_env | sizes).items() <= outputs["set"].items()
    memory = str(int(allocatable["memory"].removesuffix("Ki")) * 1024)
    unset = {"CPU_LIMIT": allocatable["cpu"], "MEMORY_LIMIT": memory, "CPU_REQUEST": "0"}
    assert unset.items() <= outputs["unset"].items()


@conformance(
    "[sig-node] ConfigMap should be consumable via environment variable",
    "[sig-node] ConfigMap should be consumable via the environment",
    "[sig-node] ConfigMap should be consumable as environment variable names with various prefixes",
    "[sig-node] Secrets should be consumable from pods in env vars",
    "[sig-node] Secrets should be consumable via the environment",
    "[sig-node] Secrets should be consumable as environment variable names variable names with various prefixes",
)
@pytest.mark.parametrize("kind", ["configMap", "secret"])
def test_env_vars_are_set_from_configmaps_and_secrets(shared: Namespace, kind: str) -> None:
    name = unique_name("values")
    data = {"data-1": "value-1", "data_2": "value-2"}
    if kind == "secret":
        shared.make("v1", "secrets", {"metadata": {"name": name}, "stringData": data})
    else:
        shared.make("v1", "configmaps", {"metadata": {"name": name}, "data": data})
    prefixes = ("", "1-", "$_-", "p-", "#+")
    body = pod(
        name,
        container(  # a shell would drop names that are none to it
            "env",
            env=[{"name": "ONE", "valueFrom": {f"{kind}KeyRef": {"name": name, "key": "data-1"}}}],
            envFrom=[{"prefix": prefix, f"{kind}Ref": {"name": name}} for prefix in prefixes],
        ),
        restartPolicy="Never",
    )
    expected = {f"{prefix}{key}": value for prefix in prefixes for key, value in data.items()}
    assert ({"ONE": "value-1"} | expected).items() <= _parse_env_output(shared.outputs(body)["main"]).items()


@conformance("[sig-node] Pods should contain environment variables for services")
def test_containers_get_env_vars_for_existing_services(namespace: Namespace) -> None:
    ports = [{"port": 8765, "targetPort": 8080}]
    created = namespace.make("v1", "services", service("fooservice", ports=ports))
    address = created["spec"]["clusterIP"]

    def variables() -> dict[str, str]:
        env_pod = pod(unique_name("asking"), shell("env"), restartPolicy="Never")
        return _parse_env_output(namespace.outputs(env_pod)["main"])

    # The kubelet's list of Services may be a moment behind.
    environment = eventually(
        variables, lambda actual: "FOOSERVICE_SERVICE_HOST" in actual, what="the variables"
    )
    assert {
        "FOOSERVICE_SERVICE_HOST": address,
        "FOOSERVICE_SERVICE_PORT": "8765",
        "FOOSERVICE_PORT": f"tcp://{address}:8765",
        "FOOSERVICE_PORT_8765_TCP": f"tcp://{address}:8765",
        "FOOSERVICE_PORT_8765_TCP_PORT": "8765",
        "FOOSERVICE_PORT_8765_TCP_PROTO": "tcp",
        "FOOSERVICE_PORT_8765_TCP_ADDR": address,
    }.items() <= environment.items()


_EXPANSION = "[sig-node] Variable Expansion should"


@conformance(
    f"{_EXPANSION} allow composing env vars into new env vars",
    f"{_EXPANSION} allow substituting values in a container's args",
    f"{_EXPANSION} allow substituting values in a container's command",
    f"{_EXPANSION} allow substituting values in a volume subpath",
    f"{_EXPANSION} succeed in writing subpaths in container",
)
def test_env_var_references_are_expanded(shared: Namespace) -> None:
    name = unique_name("expansion")
    env = [
        {"name": "FOO", "value": "foo-value"},
        {"name": "BAR", "value": "bar-value"},
        {"name": "FOOBAR", "value": "$(FOO);;$(BAR)"},
        {"name": "POD_NAME", **_field_ref("metadata.name")},
    ]
    mounts = [
        {"name": "work", "mountPath": "/inside", "subPathExpr": "$(POD_NAME)"},
        {"name": "work", "mountPath": "/whole"},
    ]
    body = pod(
        name,
        shell("echo $FOOBAR", "variables", env=env),
        container("sh", "-c", "echo '$(FOO)' '$$(FOO)' '$(NONE)'", env=env) | {"name": "command"},
        {**shell(""), "name": "args", "command": ["sh", "-c"], "args": ["echo $(BAR)"], "env": env},
        shell(f"echo x >/inside/file; cat /whole/{name}/file", "path", env=env, volumeMounts=mounts),
        volumes=[{"name": "work", "emptyDir": {}}],
        restartPolicy="Never",
    )
    assert shared.outputs(body) == {
        "variables": "foo-value;;bar-value",
        "command": "foo-value $(FOO) $(NONE)",
        "args": "bar-value",
        "path": "x",
    }


def _sub_path_expr_pod(name: str, value: Object) -> Object:
    mounts = [{"name": "work", "mountPath": "/work", "subPathExpr": "$(PLACE)/x"}]
    main = shell("exec sleep 600", env=[{"name": "PLACE", **value}], volumeMounts=mounts)
    return pod(name, main, volumes=[{"name": "work", "emptyDir": {}}])


def _waiting_reason(shared: Namespace, name: str) -> str:
    statuses = shared.pod(name)["status"].get("containerStatuses") or [{"state": {}}]
    return str(statuses[0]["state"].get("waiting", {}).get("reason"))


@conformance(
    f"{_EXPANSION} fail substituting values in a volume subpath with backticks",
    f"{_EXPANSION} fail substituting values in a volume subpath with absolute path",
)
@pytest.mark.parametrize("place", ["..", "/tmp"], ids=["upwards", "absolute"])
def test_subpath_expr_outside_volume_is_rejected(shared: Namespace, place: str) -> None:
    name = unique_name("outside")
    shared.make("v1", "pods", _sub_path_expr_pod(name, {"value": place}))
    eventually(
        lambda: _waiting_reason(shared, name),
        lambda reason: reason == "CreateContainerConfigError",
        what="a refusal",
    )


@conformance(
    f"{_EXPANSION} verify that a failing subpath expansion can be modified during the lifecycle of a container"
)
def test_container_starts_once_subpath_expr_can_be_expanded(shared: Namespace) -> None:
    name = unique_name("later")
    body = _sub_path_expr_pod(name, _field_ref("metadata.annotations['mysubpath']"))
    body["spec"]["containers"][0]["volumeMounts"][0]["subPathExpr"] = "$(PLACE)"
    body["metadata"]["annotations"] = {"mysubpath": "/absolute"}
    shared.make("v1", "pods", body)
    eventually(
        lambda: _waiting_reason(shared, name),
        lambda reason: reason == "CreateContainerConfigError",
        what="a refusal",
    )
    shared.api.patch(shared.path("v1", "pods", name), {"metadata": {"annotations": {"mysubpath": "mypath"}}})
    shared.wait_for_pod_phase(name)
