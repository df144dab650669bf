"""Static pod manifests that the kubelet rejects."""

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.pods import static

HEAD = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers: [{name: c, image: i}]\n"


@pytest.mark.parametrize(
    ("spec", "kind"),
    [
        ("serviceAccountName: a", "serviceaccounts"),
        ("volumes: [{name: v, secret: {secretName: s}}]", "secrets"),
        ("volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]", "persistentvolumeclaims"),
        ("volumes: [{name: v, projected: {sources: [{clusterTrustBundle: {}}]}}]", "clustertrustbundles"),
        ("volumes: [{name: v, iscsi: {secretRef: {name: chap}}}]", "secrets"),
        ("volumes: [{name: v, azureFile: {secretName: s}}]", "secrets"),
        ("resourceClaims: [{name: r}]", "resourceclaims"),
    ],
)  # fmt: skip
def test_static_pod_referencing_api_objects_is_rejected(spec: str, kind: str) -> None:
    text = f"{HEAD}  {spec}\n"
    with pytest.raises(static.ManifestError, match=f"static pods may not reference {kind}"):
        static.build_static_pod(static.load(text.encode()), "/m/a.yaml", "n")


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ("metadata: {name: A}", r'metadata.name: Invalid value: "A-n": a lowercase RFC 1123 subdomain'),
        ("metadata: {name: a, namespace: ../b}", "metadata.namespace: Invalid value"),
        ("spec: {containers: [{image: i}]}", r"spec.containers\[0\].name: Required value"),
        ("spec: {containers: [{name: ../c, image: i}]}", r"spec.containers\[0\].name: Invalid value"),
        (
            "spec: {containers: [{name: c, image: i}], initContainers: [{name: c, image: i}]}",
            r'spec.initContainers\[0\].name: Duplicate value: "c"',
        ),
        ("spec: {containers: [{name: c}]}", r"spec.containers\[0\].image: Required value"),
        (
            "spec: {containers: [{name: c, image: i, volumeMounts: [{name: v, mountPath: /v}]}]}",
            r'spec.containers\[0\].volumeMounts\[0\].name: Not found: "v"',
        ),
        (
            "spec: {hostNetwork: true, containers: [{name: c, image: i, ports: [{name: p}]}]}",
            r"spec.containers\[0\].ports\[0\].containerPort: Required value",
        ),
        (
            "spec: {containers: [{name: c, image: i}], volumes: [{name: ../v, emptyDir: {}}]}",
            r"spec.volumes\[0\].name: Invalid value",
        ),
        (
            "spec: {containers: [{name: c, image: i}], restartPolicy: Sometimes}",
            'spec.restartPolicy: Unsupported value: "Sometimes"',
        ),
    ],
)  # fmt: skip
def test_invalid_static_pod_manifest_is_rejected(changes: str, problem: str) -> None:
    document = {**static.load(HEAD.encode()), **static.load(changes.encode())}
    with pytest.raises(static.ManifestError, match=f"^invalid pod: {problem}"):
        static.build_static_pod(document, "/m/a.yaml", "n")


async def test_broken_static_pod_manifest_does_not_block_others(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(
        "apiVersion: v1\nkind: Pod\nmetadata: {name: x}\nspec: {containers: [x]}\n"
    )
    (tmp_path / "b.yaml").write_text("a: &a [*a]\n")
    (tmp_path / "c.yaml").write_text(HEAD)
    updates: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    async with asyncio.timeout(10):
        task = asyncio.create_task(static.DirectorySource(str(tmp_path), "n", 60).run(updates.put_nowait))
        pods = await updates.get()
        task.cancel()
    assert [pod["metadata"]["name"] for pod in pods.values()] == ["a-n"]


async def test_static_pod_path_may_name_one_file(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(HEAD)
    (tmp_path / "b.yaml").write_text(HEAD.replace("name: a", "name: b"))
    updates: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    async with asyncio.timeout(10):
        task = asyncio.create_task(
            static.DirectorySource(str(tmp_path / "a.yaml"), "n", 60).run(updates.put_nowait)
        )
        pods = await updates.get()
        task.cancel()
    assert [pod["metadata"]["name"] for pod in pods.values()] == ["a-n"]


async def test_last_of_duplicate_static_pod_manifests_wins(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(HEAD)
    (tmp_path / "a.yaml.old").write_text(HEAD.replace("image: i", "image: old"))
    updates: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    task = asyncio.create_task(static.DirectorySource(str(tmp_path), "n", 60).run(updates.put_nowait))
    pods = await updates.get()
    task.cancel()
    assert [pod["spec"]["containers"][0]["image"] for pod in pods.values()] == ["old"]


async def test_static_pod_directory_created_later_is_noticed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(static, "_MISSING_SECONDS", 0.01)
    updates: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    async with asyncio.timeout(60):
        task = asyncio.create_task(
            static.DirectorySource(str(tmp_path / "m"), "n", 3600).run(updates.put_nowait)
        )
        assert await updates.get() == {}
        (tmp_path / "m").mkdir()
        (tmp_path / "m" / "a.yaml").write_text(HEAD)
        while not await updates.get():
            pass
        task.cancel()


def test_static_pod_gets_api_defaults_and_uid_as_config_hash() -> None:
    text = HEAD.replace("image: i", "image: i, resources: {limits: {cpu: '1'}}").replace(
        "name: a", "name: a, uid: u"
    )
    pod = static.build_static_pod(static.load(text.encode()), "/m/a.yaml", "n")
    assert pod["spec"]["containers"][0]["resources"]["requests"] == {"cpu": "1"}
    assert pod["metadata"]["annotations"]["kubernetes.io/config.hash"] == "u"


@pytest.mark.parametrize(
    ("text", "value"),
    [
        pytest.param("a: b\n---\n", "b", id="trailing-separator"),
        pytest.param("a: 2020-01-02T03:04:05Z", "2020-01-02T03:04:05Z", id="time"),
        pytest.param("a: 8080:22", "8080:22", id="colon"),
        pytest.param("a: =", "=", id="equals-sign"),
        pytest.param("a: 0o644", 0o644, id="octal"),
        pytest.param('{"a": "\\ud83d\\ude00"}', "\U0001f600", id="json-escapes"),
        pytest.param("{a: b}", "b", id="flow-style"),
    ],
)
def test_manifest_is_read_in_upstreams_dialect_of_yaml(text: str, value: object) -> None:
    assert static.load(text.encode()) == {"a": value}


def test_replaced_manifest_with_the_same_size_and_time_is_read_again(tmp_path: Path) -> None:
    source, images = static.DirectorySource(str(tmp_path), "n", 60), []
    for image in "ij":
        (tmp_path / ".new").write_text(HEAD.replace("image: i", f"image: {image}"))
        os.utime(tmp_path / ".new", (1, 1))
        (tmp_path / ".new").rename(tmp_path / "a.yaml")
        source._read_manifests(
            lambda pods: images.extend(pod["spec"]["containers"][0]["image"] for pod in pods.values())
        )
    assert images == ["i", "j"]


def _with_container_fields(fields: str) -> bytes:
    return HEAD.replace("image: i", f"image: i, {fields}").encode()


@pytest.mark.parametrize(
    ("fields", "uid"),
    [
        ("resources: {limits: {cpu: 1.0}}", "4b5fc00560db9bf76b5a02aae389369d"),
        ("resources: {limits: {memory: 129e6}}", "e62bfaa41ba34349b87da86b7e2aa581"),
        ("args: [y, 09]", "38e2738fe0995705e1815f01fa351c6a"),
    ],
)
def test_manifest_that_an_earlier_release_ran_keeps_its_uid(fields: str, uid: str) -> None:
    """Another UID would restart the pod when the kubelet is upgraded, and a rejection would stop it."""
    pod = static.build_static_pod(static.load(_with_container_fields(fields)), "/m/a.yaml", "n")
    assert pod["metadata"]["uid"] == uid


def test_pod_list_that_an_earlier_release_ran_is_read_as_before() -> None:
    text = b"kind: PodList\nitems: [{spec: {containers: [{args: [y]}]}}]"
    assert static.load(text)["items"] == [{"spec": {"containers": [{"args": ["y"]}]}}]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [("tty: y", {"tty": True}), ("args: [2020-01-02T03:04:05Z]", {"args": ["2020-01-02T03:04:05Z"]})],
)
def test_pod_that_an_earlier_release_misread_is_read_as_upstream_reads_it(
    fields: str, expected: dict[str, Any]
) -> None:
    container = static.load(_with_container_fields(fields))["spec"]["containers"][0]
    assert container == {"name": "c", "image": "i", **expected}


def test_static_pod_gets_pod_level_defaults_from_its_containers() -> None:
    document = static.load(HEAD.encode())
    document["spec"]["resources"] = {"requests": {"cpu": "1"}}
    document["spec"]["containers"][0]["resources"] = {"limits": {"cpu": "1", "memory": "1Gi"}}
    amounts = {"cpu": "1", "memory": "1Gi"}
    pod = static.build_static_pod(document, "/m/a.yaml", "n")
    assert pod["spec"]["resources"] == {"requests": amounts, "limits": amounts}
