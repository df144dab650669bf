"""`kubeforge images required` lists an inventory's images without a cluster."""

import json
from pathlib import Path
from typing import Any

import pytest

from kubeforge.cli import main
from tests.component.kubeforge.addon_site import program_directory

_COREDNS = "registry.k8s.io/coredns/coredns:v1.12.1"


def _pod(name: str = "p", **container: Any) -> dict[str, Any]:
    spec = {"containers": [{"name": "c", **container}]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def _run(directory: Path, settings: dict[str, Any], *arguments: str) -> int:
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    path = directory / "cluster.yml"
    path.write_text(json.dumps({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    return main.run(["images", "required", "-i", str(path), *arguments])


def test_default_cluster_needs_no_images(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert _run(tmp_path, {}) == 0
    assert capsys.readouterr() == ("", "note: this inventory needs no image from a registry\n")


def test_cloud_cluster_needs_its_csi_driver(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["images", "required", "-i", str(Path(__file__).parents[3] / "inventories/aws.yml")]) == 0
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
