"""`kubeforge images required` lists an inventory's images without a cluster."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from kubeforge.cli import main
from kubeforge.operations.images import mentions
from tests.component.kubeforge.addon_site import program_directory

_DIGEST = "sha256:" + "a" * 64
_COREDNS = "registry.k8s.io/coredns/coredns:v1.12.1"


def _pod(name: str = "p", **container: Any) -> dict[str, Any]:
    spec = {"containers": [{"name": "c", **container}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


@pytest.mark.parametrize(
    ("obj", "images"),
    [
        (_pod(image="nginx:1"), ["docker.io/library/nginx:1"]),
        (_pod(image=f"a.example/b:1@{_DIGEST}"), [f"a.example/b@{_DIGEST}"]),
        ({"spec": {"jobTemplate": {"initContainers": [{"image": "a.example/b:1"}]}}}, ["a.example/b:1"]),
        ({"spec": {"volumes": [{"image": {"reference": "a.example/b:1"}}]}}, ["a.example/b:1"]),
        (
            _pod(args=["--reloader=a.example/b:v1", "--helper-image", "c/d:x"]),
            ["a.example/b:v1", "docker.io/c/d:x"],
        ),
        (_pod(env=[{"name": "RELATED_IMAGE_DB", "value": "db:stable"}]), ["docker.io/library/db:stable"]),
        (
            _pod(env=[{"name": "X", "value": "a.example:5000/b:1,a.example/c:2"}]),
            ["a.example:5000/b:1", "a.example/c:2"],
        ),
        ({"kind": "Cluster", "spec": {"imageName": "a.example/db:17"}}, ["a.example/db:17"]),
        ({"spec": {"image": {"registry": "a.example", "repository": "b", "tag": 1}}}, ["a.example/b:1"]),
        ({"data": {"pod.yaml": "spec:\n  image: 'busybox:1'\n"}}, ["docker.io/library/busybox:1"]),
        (_pod(args=["--url=https://a.example/b:1", "--peer=db.example:5432", "--volume=/a/b:1"]), []),
        (_pod(args=["--taint=node-role.kubernetes.io/master:NoSchedule", "--image-service=cache:80"]), []),
        (_pod(args=["--base-image=a.example/untagged"], image="auto"), []),
        ({"kind": "Secret", "stringData": {"image": "a.example/b:1"}}, []),
        ({"kind": "CustomResourceDefinition", "spec": {"description": "such as a.example/b:1"}}, []),
    ],
)
def test_images_are_found_where_manifests_name_them(obj: Any, images: list[str]) -> None:
    assert [mention.image for mention in mentions.find(obj) if mention.is_complete] == images


@pytest.mark.parametrize(
    ("image", "policy", "always"),
    [
        ("a:1", "Always", True),
        ("a:1", None, False),
        ("a", None, True),
        ("a:latest", None, True),
        ("a:latest", "IfNotPresent", False),
        (f"a@{_DIGEST}", None, False),
    ],
)
def test_pull_policy_has_the_api_servers_default(image: str, policy: str | None, always: bool) -> None:
    [mention] = mentions.find(_pod(image=image, imagePullPolicy=policy))
    assert mention.always_pulls is always


def _run(directory: Path, settings: dict[str, Any], *arguments: str) -> int:
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    path = directory / "cluster.yml"
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    return main.run(["images", "required", "-i", str(path), *arguments])


def test_default_cluster_needs_no_images(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert _run(tmp_path, {}) == 0
    assert capsys.readouterr() == ("", "note: this inventory needs no image from a registry\n")


def test_cloud_cluster_needs_its_csi_driver(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["images", "required", "-i", str(Path(__file__).parents[5] / "inventories/aws.yml")]) == 0
    assert "csi-provisioner" in capsys.readouterr().out


@pytest.mark.parametrize("helm", ["helm-3.12", "helm-4.3"])
def test_images_of_plugin_settings_and_addons_are_listed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, helm: str
) -> None:
    program_directory(tmp_path, monkeypatch)("helm", helm)
    (tmp_path / "chart/templates").mkdir(parents=True)
    (tmp_path / "chart/Chart.yaml").write_text("{apiVersion: v2, name: agent, version: 1.0.0}")
    pods = [_pod(image="a.example/agent:{{ .Values.tag }}", imagePullPolicy="Always")]
    for hook in ("pre-install", "test"):
        pods.append(_pod(hook, image=f"a.example/{hook}:1"))
        pods[-1]["metadata"]["annotations"] = {"helm.sh/hook": hook}
    needs_cluster = '{{ if eq .Values.k8sServiceHost "auto" }}{{ fail "cluster-info is missing" }}{{ end }}\n'
    (tmp_path / "chart/templates/all.yaml").write_text(needs_cluster + "\n---\n".join(map(json.dumps, pods)))
    (tmp_path / "shop.yaml").write_text(json.dumps(_pod(image="shop:1", args=["--db-image=a.example/db"])))
    addons: list[Any] = [
        {"name": "cilium", "chart": {"name": "./chart", "values": {"tag": "v2"}}},
        {"name": "shop", "manifests": ["shop.yaml"]},
    ]
    settings = {
        "network": {"plugin": "cilium"},
        "kube_proxy": False,
        "images": {"pause": "a.example/pause:3"},
        "addons": addons,
    }
    images = [
        "a.example/agent:v2",
        "a.example/pause:3",
        "a.example/pre-install:1",
        "docker.io/library/shop:1",
    ]

    assert _run(tmp_path, settings) == 0
    out, err = capsys.readouterr()
    assert out.split() == [*images, _COREDNS]
    assert "cilium: Pod p has imagePullPolicy: Always for a.example/agent:v2" in err
    assert "'a.example/db', which is not a complete image" in err

    addons.append({"name": "other", "chart": {"name": "./chart", "values": {"k8sServiceHost": "auto"}}})
    assert _run(tmp_path, {**settings, "dns": {"provider": "kubeforge"}}, "-o", "json") != 0
    report = json.loads(capsys.readouterr().out)
    assert [entry["image"] for entry in report["images"]] == images
    assert report["images"][0]["used_by"] == ["cilium: Pod p"]
    assert "add-on other: its chart cannot be rendered without a cluster" in report["problems"][0]
