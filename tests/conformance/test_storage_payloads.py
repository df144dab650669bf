"""ConfigMap, Secret and downward API volumes, both plain and projected.

One pod covers what upstream tests with separate pods: each container mounts a different volume. Source:
test/e2e/common/storage/{configmap_volume,secrets_volume,downwardapi_volume,projected_*}.go.
"""

import re

import pytest

from tests.conformance.api import ApiError
from tests.conformance.conftest import Namespace, NewNamespace, shell, unique_name
from tests.e2e.cluster import Object, eventually, pod

conformance = pytest.mark.conformance
_FOLDER = "/etc/volume"
_LOOK = f"cd {_FOLDER}; for f in $(find . -type l ! -name ..data | sort); do echo $f $(stat -L -c %a $f) $(cat $f); done"
_ALL = "./data-1 {0} value-1\n./data-2 {0} value-2\n./data-3 {0} value-3"
_SOURCES = ("configMap", "secret", "projected configMap", "projected secret")


def _create_source(namespace: Namespace, kind: str, name: str, data: dict[str, str]) -> None:
    """``kind`` is the volume type, configMap or secret, optionally prefixed with "projected"."""
    if "secret" in kind:
        namespace.make("v1", "secrets", {"metadata": {"name": name}, "stringData": data})
    else:
        namespace.make("v1", "configmaps", {"metadata": {"name": name}, "data": data})


def _source_volume(
    kind: str, source: str, name: str = "main", mode: int | None = None, **fields: object
) -> Object:
    """A volume of the ConfigMap or Secret ``source``; ``mode``: its defaultMode."""
    modes = {} if mode is None else {"defaultMode": mode}
    source_kind = kind.removeprefix("projected ")
    if source_kind != kind:
        return {"name": name, "projected": {"sources": [{source_kind: {"name": source, **fields}}], **modes}}
    return {
        "name": name,
        source_kind: {"secretName" if source_kind == "secret" else "name": source, **fields, **modes},
    }


def _reader_container(name: str, volume: str = "", script: str = _LOOK, **fields: object) -> Object:
    return shell(script, name, volumeMounts=[{"name": volume or name, "mountPath": _FOLDER}], **fields)


def _upstream_test_names(kind: str) -> list[str]:
    title = {
        "configMap": "ConfigMap",
        "secret": "Secrets",
        "projected configMap": "Projected configMap",
        "projected secret": "Projected secret",
    }[kind]
    pod_phrase = "a pod" if "secret" in kind else "the same pod"
    item = "Mode" if "secret" in kind else "mode"
    variants = ["", " with defaultMode set", " with mappings", f" with mappings and Item {item} set"]
    variants += [] if "secret" in kind else [" as non-root", " with mappings as non-root"]
    names = [
        f"[sig-storage] {title} should be consumable from pods in volume{variant}" for variant in variants
    ]
    return [*names, f"[sig-storage] {title} should be consumable in multiple volumes in {pod_phrase}"]


@pytest.mark.parametrize(
    "kind", [pytest.param(source, marks=conformance(*_upstream_test_names(source))) for source in _SOURCES]
)
def test_configmap_and_secret_volumes_honor_file_modes_and_item_paths(shared: Namespace, kind: str) -> None:
    source = unique_name("payload")
    _create_source(shared, kind, source, {f"data-{number}": f"value-{number}" for number in (1, 2, 3)})
    item = {"key": "data-2", "path": "path/to/data-2"}
    user = {"securityContext": {"runAsUser": 1000}}
    body = pod(
        source,
        _reader_container("default"),
        _reader_container("mode"),
        _reader_container("mapped"),
        _reader_container("item"),
        _reader_container("nonroot", "default", **user),
        _reader_container("mappednonroot", "mapped", **user),
        volumes=[
            _source_volume(kind, source, "default"),
            _source_volume(kind, source, "mode", 0o400),
            _source_volume(kind, source, "mapped", items=[item]),
            _source_volume(kind, source, "item", items=[{**item, "mode": 0o400}]),
        ],
        restartPolicy="Never",
    )
    # Links are the volume's entries: a mapped path is a folder behind one.
    script = f"cat {_FOLDER}/path/to/data-2; stat -L -c ' %a' {_FOLDER}/path/to/data-2"
    for container in body["spec"]["containers"]:
        if container["name"] in ("mapped", "item", "mappednonroot"):
            container["command"][-1] = script
    assert shared.outputs(body) == {
        "default": _ALL.format(644),
        "mode": _ALL.format(400),
        "mapped": "value-2 644",
        "item": "value-2 400",
        "nonroot": _ALL.format(644),
        "mappednonroot": "value-2 644",
    }


@conformance(
    "[sig-storage] Secrets should be consumable from pods in volume as non-root with defaultMode and fsGroup set",
    "[sig-storage] Projected secret should be consumable from pods in volume as non-root with defaultMode and fsGroup set",
    "[sig-storage] Secrets should be able to mount in a volume regardless of a different secret existing with same name in different namespace",
)
def test_secret_volume_honors_fs_group_and_pod_namespace(
    shared: Namespace, new_namespace: NewNamespace
) -> None:
    source = unique_name("group")
    _create_source(shared, "secret", source, {"data-1": "value-1"})
    _create_source(new_namespace(), "secret", source, {"data-1": "another"})
    body = pod(
        source,
        _reader_container("own"),
        _reader_container("projected"),
        volumes=[
            _source_volume("secret", source, "own", 0o440),
            _source_volume("projected secret", source, "projected", 0o440),
        ],
        securityContext={"runAsUser": 1000, "fsGroup": 1001},
        restartPolicy="Never",
    )
    assert shared.outputs(body) == dict.fromkeys(("own", "projected"), "./data-1 440 value-1")


@conformance(
    "[sig-storage] ConfigMap updates should be reflected in volume",
    "[sig-storage] ConfigMap optional updates should be reflected in volume",
    "[sig-storage] Projected configMap updates should be reflected in volume",
    "[sig-storage] Projected configMap optional updates should be reflected in volume",
    "[sig-storage] Secrets optional updates should be reflected in volume",
    "[sig-storage] Projected secret optional updates should be reflected in volume",
)
def test_optional_configmap_and_secret_updates_are_reflected_in_volumes(shared: Namespace) -> None:
    prefix = unique_name("updates")
    data = {"data-1": "value-1"}
    for kind in ("configMap", "secret"):
        _create_source(shared, kind, f"{prefix}-deleted", data)
        _create_source(shared, kind, f"{prefix}-updated", data)
    volumes_by_name = {
        f"{kind.replace(' ', '-').lower()}-{fate}": _source_volume(kind, f"{prefix}-{fate}", optional=True)
        for kind in _SOURCES
        for fate in ("created", "updated", "deleted")
    }
    mounts = [{"name": name, "mountPath": f"/etc/volumes/{name}"} for name in volumes_by_name]
    volumes = [{**volume, "name": name} for name, volume in volumes_by_name.items()]
    shared.run(pod(prefix, shell("exec sleep 600", volumeMounts=mounts), volumes=volumes))

    def files() -> dict[str, str]:
        lines = shared.execute(prefix, "sh", "-c", "cd /etc/volumes; grep -r . * || true").splitlines()
        return {line.split("/")[0]: line.rsplit("/", 1)[1] for line in lines if "/.." not in line}

    def expected(**fates: str) -> dict[str, str]:
        return {name: fates[fate] for name in volumes_by_name if (fate := name.rsplit("-", 1)[1]) in fates}

    assert files() == expected(updated="data-1:value-1", deleted="data-1:value-1")
    for kind, resource in (("configMap", "configmaps"), ("secret", "secrets")):
        _create_source(shared, kind, f"{prefix}-created", data)
        shared.api.delete(shared.path("v1", resource, f"{prefix}-deleted"))
        value = "value-3" if kind == "configMap" else "dmFsdWUtMw=="
        changed = {"data": {"data-1": None, "data-3": value}}
        shared.api.patch(shared.path("v1", resource, f"{prefix}-updated"), changed)
    after = expected(created="data-1:value-1", updated="data-3:value-3")
    eventually(files, lambda actual: actual == after, seconds=120, what=f"{after}")


@conformance("[sig-storage] ConfigMap binary data should be reflected in volume")
def test_configmap_binary_data_is_mounted_unchanged(shared: Namespace) -> None:
    source = unique_name("binary")
    body = {
        "metadata": {"name": source},
        "data": {"text": "text"},
        "binaryData": {"dump.bin": "3srLABAA/wA="},
    }
    shared.make("v1", "configmaps", body)
    script = f"cat {_FOLDER}/text; xxd -p {_FOLDER}/dump.bin"
    reader_pod = pod(
        source,
        _reader_container("main", script=script),
        volumes=[_source_volume("configMap", source)],
        restartPolicy="Never",
    )
    assert shared.outputs(reader_pod)["main"] == "textdecacb001000ff00"


@conformance(
    "[sig-storage] ConfigMap should be immutable if `immutable` field is set",
    "[sig-storage] Secrets should be immutable if `immutable` field is set",
)
@pytest.mark.parametrize("resource", ["configmaps", "secrets"])
def test_immutable_configmap_or_secret_rejects_updates(shared: Namespace, resource: str) -> None:
    name = unique_name("immutable")
    path = shared.path("v1", resource, name)
    shared.make("v1", resource, {"metadata": {"name": name}, "data": {"key": "b25l"}})
    shared.api.patch(path, {"data": {"key": "dHdv"}})
    shared.api.patch(path, {"immutable": True})
    for change in ({"data": {"key": "b25l"}}, {"immutable": False}, {"immutable": None}):
        with pytest.raises(ApiError, match="field is immutable when `immutable` is set") as raised:
            shared.api.patch(path, change)
        assert raised.value.status == 422
    assert shared.api.patch(path, {"metadata": {"labels": {"may": "change"}}})["immutable"] is True
    shared.api.delete(path)


_SIZES = {"requests": {"cpu": "250m", "memory": "32Mi"}, "limits": {"cpu": "1250m", "memory": "64Mi"}}


def _downward_api_volume(kind: str, name: str, items: list[Object], mode: int | None = None) -> Object:
    modes = {} if mode is None else {"defaultMode": mode}
    if kind == "projected":
        return {"name": name, "projected": {"sources": [{"downwardAPI": {"items": items}}], **modes}}
    return {"name": name, "downwardAPI": {"items": items, **modes}}


def _downward_api_test_names(title: str) -> list[str]:
    template = "provide container's {} {}"
    default = "provide node allocatable ({0}) as default {0} limit if the limit is not set"
    phrases = [
        template.format(resource, bound) for resource in ("cpu", "memory") for bound in ("limit", "request")
    ]
    phrases += [default.format("cpu"), default.format("memory"), "provide podname only"]
    phrases += ["set DefaultMode on files", "set mode on item file"]
    phrases += ["update annotations on modification", "update labels on modification"]
    return [f"[sig-storage] {title} should {phrase}" for phrase in phrases]


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("plain", marks=conformance(*_downward_api_test_names("Downward API volume"))),
        pytest.param("projected", marks=conformance(*_downward_api_test_names("Projected downwardAPI"))),
    ],
)
def test_downward_api_volume_exposes_pod_fields(shared: Namespace, kind: str) -> None:
    name = unique_name("downward")

    def field(file: str, path: str) -> Object:
        return {"path": file, "fieldRef": {"fieldPath": path}}

    def sizes(container: str) -> list[Object]:
        return [
            {"path": resource, "resourceFieldRef": {"containerName": container, "resource": resource}}
            for resource in ("limits.cpu", "limits.memory", "requests.cpu", "requests.memory")
        ]

    pod_items = [field("podname", "metadata.name") | {"mode": 0o400}]
    pod_items += [field("labels", "metadata.labels"), field("annotations", "metadata.annotations")]
    body = pod(
        name,
        _reader_container("sized", script="exec sleep 600", resources=_SIZES),
        _reader_container("free", script="exec sleep 600"),
        _reader_container("about", script="exec sleep 600"),
        labels={"key1": "value1"},
        volumes=[
            _downward_api_volume(kind, "sized", sizes("sized"), 0o400),
            _downward_api_volume(kind, "free", sizes("free")),
            _downward_api_volume(kind, "about", pod_items),
        ],
    )
    body["metadata"]["annotations"] = {"builder": "bar"}
    live_pod = shared.run(body)

    def files(container: str) -> dict[str, str]:
        text = shared.execute(name, "sh", "-c", _LOOK, container=container)
        # The kubelet adds these two annotations to its copy of the pod.
        text = re.sub(r' kubernetes\.io/config\.(seen|source)="[^"]*"', "", text)
        return {line.split()[0][2:]: line.split(" ", 1)[1] for line in text.splitlines()}

    assert files("sized") == {
        "limits.cpu": "400 2",
        "limits.memory": "400 67108864",
        "requests.cpu": "400 1",
        "requests.memory": "400 33554432",
    }
    allocatable = shared.api.get(f"/api/v1/nodes/{live_pod['spec']['nodeName']}")["status"]["allocatable"]
    memory = int(allocatable["memory"].removesuffix("Ki")) * 1024
    limits = {"limits.cpu": f"644 {allocatable['cpu']}", "limits.memory": f"644 {memory}"}
    assert limits.items() <= files("free").items()
    pod_files = files("about")
    assert pod_files["podname"] == f"400 {name}"
    assert (pod_files["labels"], pod_files["annotations"]) == ('644 key1="value1"', '644 builder="bar"')
    changed = {"labels": {"key3": "value3"}, "annotations": {"builder": "foo"}}
    shared.api.patch(shared.path("v1", "pods", name), {"metadata": changed})
    after = {"podname": f"400 {name}", "annotations": '644 builder="foo"'}
    after["labels"] = '644 key1="value1" key3="value3"'
    eventually(lambda: files("about"), lambda actual: actual == after, seconds=120, what=f"{after}")


@conformance(
    "[sig-storage] Projected combined should project all components that make up the projection API",
    "[sig-storage] EmptyDir wrapper volumes should not conflict",
)
def test_projected_volume_combines_multiple_sources(shared: Namespace) -> None:
    source = unique_name("combined")
    _create_source(shared, "configMap", source, {"configmap-data": "configmap-value"})
    _create_source(shared, "secret", source, {"secret-data": "secret-value"})
    podname = {"path": "podname", "fieldRef": {"fieldPath": "metadata.name"}}
    sources = [{"configMap": {"name": source}}, {"secret": {"name": source}}]
    combined = {"name": "main", "projected": {"sources": [*sources, {"downwardAPI": {"items": [podname]}}]}}
    separate = [_source_volume("configMap", source, "config"), _source_volume("secret", source, "secret")]
    main = _reader_container(
        "main", script=f"cd {_FOLDER}; cat podname configmap-data secret-data; cat /config/* /secret/*"
    )
    main["volumeMounts"] += [
        {"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in separate
    ]
    body = pod(source, main, volumes=[combined, *separate], restartPolicy="Never")
    values = "configmap-valuesecret-value"
    assert shared.outputs(body) == {"main": f"{source}{values}{values}"}


@conformance(
    "[sig-storage] EmptyDir wrapper volumes should not cause race condition when used for configmaps"
)
def test_pods_with_many_configmap_volumes_start(shared: Namespace) -> None:
    prefix = unique_name("many")
    for number in range(50):
        _create_source(shared, "configMap", f"{prefix}-{number}", {"data-1": "value-1"})
    volumes = [_source_volume("configMap", f"{prefix}-{number}", f"volume-{number}") for number in range(50)]
    mounts = [{"name": volume["name"], "mountPath": f"/etc/{volume['name']}"} for volume in volumes]
    names = [f"{prefix}-{number}" for number in range(5)]
    for name in names:
        body = pod(name, shell("exec sleep 600", volumeMounts=mounts), volumes=volumes)
        shared.make("v1", "pods", body)
    for name in names:
        shared.wait_for_pod_phase(name)
        shared.api.delete(shared.path("v1", "pods", name))


_ATOMIC = "[sig-storage] Subpath Atomic writer volumes should support subpaths with"


@conformance(
    f"{_ATOMIC} configmap pod",
    f"{_ATOMIC} configmap pod with mountPath of existing file",
    f"{_ATOMIC} downward pod",
    f"{_ATOMIC} projected pod",
    f"{_ATOMIC} secret pod",
)
def test_subpath_mounts_work_for_atomic_writer_volumes(shared: Namespace) -> None:
    source = unique_name("subpath")
    for kind in ("configMap", "secret"):
        _create_source(shared, kind, source, {"file": "inside"})
    name = [{"path": "file", "fieldRef": {"fieldPath": "metadata.name"}}]
    volumes = [
        _source_volume("configMap", source, "configmap"),
        _source_volume("secret", source, "secret"),
        _source_volume("projected configMap", source, "projected"),
        _downward_api_volume("plain", "downward", name),
    ]
    mounts = [
        {"name": volume["name"], "mountPath": f"/mnt/{volume['name']}", "subPath": "file"}
        for volume in volumes
    ]
    mounts.append({"name": "configmap", "mountPath": "/etc/passwd", "subPath": "file"})
    script = "cd /mnt; for f in configmap secret projected downward /etc/passwd; do echo $(cat $f); done"
    body = pod(source, shell(script, volumeMounts=mounts), volumes=volumes, restartPolicy="Never")
    assert shared.outputs(body)["main"].splitlines() == ["inside", "inside", "inside", source, "inside"]
