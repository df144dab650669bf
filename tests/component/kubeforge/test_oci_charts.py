"""Each Helm version installs and changes a chart from an OCI registry. Some report the download on stdout."""

import asyncio
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge import __version__
from kubeforge.addons import helm_commands, offline, sources
from kubeforge.dev import launch
from kubeforge.software.bundle import air_gap, air_gap_file, installer
from tests.component.apiserver.running_server import Authority
from tests.component.kubeforge.addon_site import InventoryDirectory, helm_releases, program_directory
from tests.support.registry import Registry

_METADATA = {"apiVersion": "v2", "name": "app", "version": "1.0.0"}
_TEMPLATE = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: app}\ndata:\n  color: {{ .Values.color }}\n"


@pytest.fixture(scope="module")
def cluster() -> Iterator[launch.RunningCluster]:
    with launch.start(launch.Options(nodes=1)) as running:
        yield running


@pytest.fixture
def registry(helm: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Registry]:
    ca = Authority(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.cafile))
    for kind in ("CACHE", "CONFIG", "DATA"):
        monkeypatch.setenv(f"HELM_{kind}_HOME", str(tmp_path / kind))
    # These versions use plain HTTP on loopback.
    certificate = (
        None if helm in ("helm-3.12", "helm-3.16", "helm-3.17") else ca.issue("registry", usage="server")
    )
    with contextlib.closing(Registry(certificate=certificate)) as running:
        yield running


@pytest.mark.parametrize("helm", helm_releases())
def test_chart_from_an_oci_registry_is_planned_installed_changed_and_removed(
    cluster: launch.RunningCluster,
    registry: Registry,
    helm: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    add_program = program_directory(tmp_path, monkeypatch)
    add_program("helm", helm)
    add_program("kubectl", "kubectl")
    site = InventoryDirectory(tmp_path, cluster.kubeconfig)
    site.write("chart/Chart.yaml", _METADATA)
    site.write("chart/templates/all.yaml", _TEMPLATE)
    site.run("helm", "package", str(tmp_path / "chart"), f"--destination={tmp_path}")
    registry.add_chart("charts/app", _METADATA, (tmp_path / "app-1.0.0.tgz").read_bytes())
    values = {"color": "red"}
    chart = {"name": f"oci://{registry.host}/charts/app", "version": "1.0.0", "values": values}
    addon = {"name": "app", "wait": False, "chart": chart}

    rendered = helm_commands.Helm(cluster.kubeconfig).render_offline(*site.read(addon), "default")
    assert [obj["data"] for obj in asyncio.run(rendered)] == [values]
    assert "app: create ConfigMap default/app" in site.plan(addon)
    assert site.up(addon)[0] == ["create Release default/app"]
    values["color"] = "blue"
    assert "+  color: blue" in site.plan(addon)["app: update ConfigMap default/app"]
    assert site.up(addon)[0] == ["update Release default/app"]
    assert site.get("configmap", "app")["data"] == values
    assert site.up()[0] == ["delete Release default/app"]


@pytest.mark.parametrize("helm", ["helm-3.12", "helm-4.3"])
def test_release_moves_to_an_air_gap_file_and_back_without_an_upgrade(
    cluster: launch.RunningCluster,
    registry: Registry,
    helm: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    add_program = program_directory(tmp_path, monkeypatch)
    add_program("helm", helm)
    site = InventoryDirectory(tmp_path, cluster.kubeconfig)
    site.write("chart/Chart.yaml", _METADATA)
    site.write("chart/templates/all.yaml", _TEMPLATE)
    site.run("helm", "package", str(tmp_path / "chart"), f"--destination={tmp_path}")
    registry.add_chart("charts/app", _METADATA, (tmp_path / "app-1.0.0.tgz").read_bytes())
    values = {"color": "red"}
    chart = {"name": f"oci://{registry.host}/charts/app", "version": "1.0.0", "values": values}
    addon = {"name": "app", "wait": False, "chart": chart}
    site.up(addon)

    store = air_gap.RecordingStore(tmp_path / "cache", tmp_path / "scratch")
    sources.read(site.inventory(addon), store)
    contents = {"version": __version__, "architectures": ["x86_64"]}
    (tmp_path / "contents.json").write_text(json.dumps(contents | {"admin_host": installer.this_platform()}))
    program = (tmp_path / "programs/helm").rename(tmp_path / "helm")
    files = {"contents.json": tmp_path / "contents.json", offline.HELM: program, **store.files}
    air_gap_file.write(tmp_path / "site.tar", files)
    registry.requested_paths.clear()
    site.settings["software"] = {"air_gap": "site.tar", "system_packages": "distribution"}
    assert site.up(addon)[0] == []
    values["color"] = "blue"
    assert "+  color: blue" in site.plan(addon)["app: update ConfigMap default/app"]
    assert site.up(addon)[0] == ["update Release default/app"]
    assert not registry.requested_paths

    del site.settings["software"]
    assert site.up(addon)[0] == []
    assert site.up()[0] == ["delete Release default/app"]
