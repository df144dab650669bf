"""Add-ons are parsed as users write them, and every error is reported before anything changes."""

import hashlib
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge import errors
from kubeforge.addons import downloads, sources
from kubeforge.config import addons
from kubeforge.inventory import load, model

_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\n"
_HOSTS = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
_SUM = "a" * 64


def _load_inventory(directory: Path, *addon_specs: dict[str, Any]) -> model.Inventory:
    path = directory / "cluster.yml"
    settings = {"vars": {"kubeforge": {"addons": list(addon_specs)}}, "children": _HOSTS}
    path.write_text(yaml.safe_dump({"all": settings}, sort_keys=False))
    return load.load(path)


def _read_addon(folder: Path, **addon: Any) -> sources.Addon:
    (loaded,) = sources.read(_load_inventory(folder, {"name": "a", **addon}))
    return loaded


def _addon_error_message(folder: Path, **addon: Any) -> str:
    with pytest.raises(errors.ConfigError) as raised:
        _read_addon(folder, **addon)
    return raised.value.message.replace(f"{folder}/", "")


@pytest.mark.parametrize(
    ("addon", "told"),
    [
        ({}, "add-on a has no source; give it one of manifests, kustomize, chart"),
        ({"kustomize": "k", "manifests": ["m"]}, "add-on a has manifests and kustomize; give it one of"),
        ({"manifest": ["m"]}, "unknown key; did you mean manifests?"),
        ({"manifests": ["https://example.org/a.yaml"]}, "needs its checksum; write {url:"),
        (
            {"manifests": [{"url": "http://example.org/a", "sha256": _SUM}]},
            "only https:// URLs are supported",
        ),
        ({"manifests": [{"url": "https://me:pw@example.org/a", "sha256": _SUM}]}, "a URL with credentials"),
        ({"manifests": [{"url": "https://example.org/a", "sha256": "1"}]}, "64 hexadecimal digits"),
        ({"chart": {"name": "oci://example.org/a"}}, "a remote chart needs a version"),
        ({"chart": {"values": {"a": 1}}}, "a chart needs a name"),
        (
            {"chart": {"name": "a", "repository": "oci://b", "version": "1"}},
            "put the whole address into name",
        ),
        ({"manifests": ["m"], "timeout": "0s"}, "must be 1s or longer"),
    ],
)
def test_invalid_add_on_settings_are_rejected(tmp_path: Path, addon: dict[str, Any], told: str) -> None:
    problem = _addon_error_message(tmp_path, **addon)
    assert told in problem and problem.startswith("cluster.yml:") and "pw" not in problem


def test_duplicate_add_on_name_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError, match="the add-on name a is used twice"):
        _load_inventory(tmp_path, {"name": "a", "manifests": ["b"]}, {"name": "a", "manifests": ["c"]})


def test_manifest_directory_is_read_in_all_common_file_formats(tmp_path: Path) -> None:
    directory = tmp_path / "files"
    (directory / "inner").mkdir(parents=True)
    (directory / "README.md").write_text("# not for the API")
    (directory / "values.yaml").write_text("replicas: 2\n")
    windows = ("---\n" + _MAP % "a" + "---\n# nothing\n---\n" + _MAP % "b").replace("\n", "\r\n")
    (directory / "windows.yaml").write_bytes(b"\xef\xbb\xbf" + windows.encode())
    list_json = '{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "v1", "kind": "ConfigMap",\n'
    (directory / "inner/list.json").write_text(list_json + '\t"metadata": {"name": "c"}}]}')
    loaded = _read_addon(tmp_path, manifests=["files"])
    assert sorted(manifest.name for manifest in loaded.manifests) == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (_MAP % "a" + "---\nkind: ConfigMap\n", "a.yaml:5: not a manifest: it has no apiVersion"),
        (_MAP % "a" + "data:\n\ta: b\n", "a.yaml:5: this line is indented with a tab"),
        (
            "apiVersion: v1\nkind: Pod\nmetadata: {generateName: a-}\n",
            "a.yaml:1: this Pod has no metadata.name",
        ),
        (_MAP % "a" + "---\n" + _MAP % "a", "a.yaml:5: ConfigMap a is already defined at a.yaml:1"),
        ("", "it contains no manifests"),
    ],
)
def test_invalid_manifest_is_reported_with_line_number(tmp_path: Path, text: str, told: str) -> None:
    (tmp_path / "a.yaml").write_text(text)
    assert told in _addon_error_message(tmp_path, manifests=["a.yaml"])


def test_all_missing_add_on_sources_are_reported_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "chart").mkdir()
    chart = {"name": "b", "chart": {"name": "./chart", "value_files": ["v.yml"]}}
    (tmp_path / "k").mkdir()
    (tmp_path / "k/kustomization.yaml").write_text("resources: []")
    addon_specs = ({"name": "a", "manifests": ["gone.yaml"]}, chart, {"name": "c", "kustomize": "k"})
    with pytest.raises(errors.ConfigError) as raised:
        sources.read(_load_inventory(tmp_path, *addon_specs))
    assert [line.replace(f"{tmp_path}/", "") for line in raised.value.problems] == [
        "add-on a: gone.yaml does not exist",
        "add-on b: its chart needs helm, which is not on the PATH; install it: https://helm.sh/docs/intro",
        "add-on b: chart is not a chart: it has no Chart.yaml",
        "add-on b: v.yml does not exist",
        "add-on c: k/kustomization.yaml:1: cannot be rendered: kubectl is not on the PATH",
    ]


def test_helm_chart_listed_as_manifests_gives_hint(tmp_path: Path) -> None:
    (tmp_path / "chart").mkdir()
    (tmp_path / "chart/Chart.yaml").write_text("name: a")
    assert "is a Helm chart; write chart: {name: chart}" in _addon_error_message(
        tmp_path, manifests=["chart"]
    )


def test_any_file_change_changes_add_on_fingerprint(tmp_path: Path) -> None:
    (tmp_path / "m").mkdir()
    file = tmp_path / "m/a.yaml"
    file.write_text(_MAP % "a")
    inventory = _load_inventory(tmp_path, {"name": "a", "manifests": ["m"]})
    before = sources.local_files_digest(inventory)
    file.write_text(_MAP % "b")
    assert sources.local_files_digest(inventory) != before


def test_add_on_download_is_cached_and_verified_by_checksum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested = []

    def fake_download(url: str) -> bytes:
        requested.append(url)
        return b"content"

    monkeypatch.setattr("kubeforge.downloads.read", lambda url, **_: fake_download(url))
    download = addons.Download(url="https://example.org/a", sha256=hashlib.sha256(b"content").hexdigest())
    assert {downloads.fetch_manifests(download, tmp_path) for _ in range(2)} == {b"content"} and len(
        requested
    ) == 1
    mismatched = addons.Download(url="https://example.org/b", sha256=_SUM)
    with pytest.raises(errors.ConfigError, match=rf"b: its sha256 is {download.sha256}, not {_SUM}"):
        downloads.fetch_manifests(mismatched, tmp_path)


def test_helm_values_are_converted_as_helm_parses_yaml(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "helm").write_text("#!/bin/sh\n")
    (tmp_path / "helm").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "chart").mkdir()
    (tmp_path / "chart/Chart.yaml").write_text("name: a")
    loaded = _read_addon(tmp_path, chart={"name": "./chart", "values": {True: [{80: "http"}], "a": None}})
    assert loaded.values == b'{"a":null,"true":[{"80":"http"}]}'
    changed = _read_addon(tmp_path, chart={"name": "./chart", "values": {"a": 1}})
    assert changed.digest != loaded.digest
