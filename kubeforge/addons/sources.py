"""Reads the add-ons' manifests, charts and values before anything is changed."""

import hashlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.addons import cni_manifests, downloads, objects, offline, saved_charts
from kubeforge.config import addons, network_plugins
from kubeforge.dev.check import documents
from kubeforge.dev.check import sources as files
from kubeforge.dev.check.model import Finding
from kubeforge.inventory import model
from kubeforge.paths import expand_home
from kubeforge.software.bundle import air_gap, cache

_MAX_FILE_BYTES = 64 * 2**20


class Addon(msgspec.Struct, frozen=True, kw_only=True):
    """A loaded add-on: either `manifests`, or a `chart` reference for Helm with `values` as JSON.

    `digest` covers the manifests, or the chart and its values. `offline_values` replace `values` where Helm
    cannot read the cluster. `is_cni` marks the add-on of `network.plugin`, and `may_be_cni` also every
    add-on of a cluster whose plugin the user installs. `warnings` name what is not applied as written.
    With `is_saved`, `chart` is the archive of a remote chart.
    """

    settings: addons.AddonSettings
    manifests: tuple[documents.Manifest, ...] = ()
    chart: str = ""
    value_files: tuple[str, ...] = ()
    values: bytes = b""
    digest: str = ""
    offline_values: bytes = b""
    is_saved: bool = False
    is_cni: bool = False
    may_be_cni: bool = False
    warnings: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.settings.name


def read(inventory: model.Inventory, store: cache.Cache | None = None) -> tuple[Addon, ...]:
    """Load all configured add-ons.

    Raises: errors.ConfigError with every missing file, missing program and invalid manifest;
    errors.BundleError for an air gap file that is damaged or incomplete.
    """
    problems: list[str] = []
    store = store or air_gap.store_for(inventory)
    with offline.saved_programs(inventory, store):
        loaded_addons = tuple(
            _read_addon(addon, inventory, store, problems) for addon in inventory.settings.addons
        )
    if problems:
        raise errors.ConfigError(
            list(dict.fromkeys(problems)), hint="correct the add-ons; nothing was changed"
        )
    return loaded_addons


def local_files_digest(inventory: model.Inventory) -> str:
    """Return a hash of the add-ons' local files. For Kustomize, only the listed directory counts."""
    inventory_dir = inventory.path.parent
    sources = [
        text
        for addon in inventory.settings.addons
        for text in (
            *(manifest for manifest in addon.manifests if isinstance(manifest, str)),
            addon.kustomize,
            *addon.chart.value_files,
            "" if addon.chart.is_remote else addon.chart.name,
        )
        if text
    ]
    paths = [_resolve_path(inventory_dir, text) for text in sources]
    return objects.digest([_path_digest(path) for path in paths if path.exists()]) if paths else ""


def _read_addon(
    addon: addons.AddonSettings, inventory: model.Inventory, store: cache.Cache, problems: list[str]
) -> Addon:
    messages: list[str] = []
    inventory_dir = inventory.path.parent
    try:
        if addon.source_type == "chart":
            return _with_network_details(_load_chart(addon, inventory_dir, store, messages), inventory)
        manifests: list[documents.Manifest] = []
        for source in _read_manifest_texts(addon, inventory_dir, store, messages):
            for parsed_document in [source] if isinstance(source, Finding) else documents.read(source):
                if isinstance(parsed_document, Finding):
                    messages.append(
                        f"{parsed_document.path}:{parsed_document.line}: {parsed_document.message}"
                    )
                else:
                    manifests.append(parsed_document)
        if not manifests and not messages:
            messages.append("it contains no manifests (.yaml, .yml or .json files)")
        messages += _untrackable_object_errors(manifests)
        warnings: list[str] = []
        if not messages:
            originals = [manifest.object for manifest in manifests]
            warnings += cni_manifests.overridden_values(addon.name, originals, inventory.settings)
            _patch_cni_manifests(addon.name, manifests, inventory, messages)
        digest = objects.digest([manifest.object for manifest in manifests])
        return Addon(settings=addon, manifests=tuple(manifests), digest=digest, warnings=tuple(warnings))
    except errors.ConfigError as error:
        messages += error.problems
        return Addon(settings=addon)
    finally:
        problems += [f"add-on {addon.name}: {text}" for text in messages]


def _with_network_details(addon: Addon, inventory: model.Inventory) -> Addon:
    plugin = inventory.settings.network.plugin
    is_cni = addon.name == plugin and plugin in network_plugins.PLUGINS
    values = network_plugins.values_without_lookup(addon.settings, inventory.api_host)
    return msgspec.structs.replace(
        addon,
        offline_values=msgspec.json.encode(_stringify_keys(values), order="sorted"),
        is_cni=is_cni,
        may_be_cni=is_cni or plugin == network_plugins.NONE,
    )


def _patch_cni_manifests(
    name: str, manifests: list[documents.Manifest], inventory: model.Inventory, messages: list[str]
) -> None:
    try:
        changed_objects = cni_manifests.apply_network_settings(
            name, [manifest.object for manifest in manifests], inventory.settings
        )
    except ValueError as error:
        messages.append(str(error))
        return
    for manifest, obj in zip(manifests, changed_objects, strict=True):
        manifest.object = obj


def _read_manifest_texts(
    addon: addons.AddonSettings, inventory_dir: Path, store: cache.Cache, messages: list[str]
) -> Iterator[files.ManifestText | Finding]:
    if addon.kustomize:
        directory = _resolve_path(inventory_dir, addon.kustomize)
        if store.keeps_charts and (remote := list(offline.remote_resources(directory))):
            messages += [f"{text}; for an air gap, copy it with `kustomize localize`" for text in remote]
        elif files.is_kustomization(directory):
            yield from files.find_manifests([directory])
        else:
            messages.append(f"{directory} is not a directory with a kustomization.yaml")
        return
    for manifest in addon.manifests:
        if isinstance(manifest, addons.Download):
            yield files.ManifestText(
                path=manifest.url, data=downloads.fetch_manifests(manifest, store=store), named=True
            )
            continue
        path = _resolve_path(inventory_dir, manifest)
        if not path.exists():
            messages.append(f"{path} does not exist")
        elif files.is_chart(path):
            messages.append(f"{path} is a Helm chart; write chart: {{name: {manifest}}} instead of manifests")
        elif path.is_file() and path.stat().st_size > _MAX_FILE_BYTES:
            messages.append(f"{path} is larger than {_MAX_FILE_BYTES // 2**20} MiB")
        else:
            yield from files.find_manifests([path])


def _untrackable_object_errors(manifests: list[documents.Manifest]) -> Iterator[str]:
    """Yield an error for each object that cannot be tracked because it is unnamed or duplicated."""
    seen: dict[tuple[str, ...], str] = {}
    for manifest in manifests:
        location = f"{manifest.path}:{manifest.line()}"
        metadata = manifest.object.get("metadata")
        name = metadata.get("name") if isinstance(metadata, dict) else None
        if not isinstance(name, str) or not name:
            yield f"{location}: this {manifest.kind} has no metadata.name, so it could not be found again"
            continue
        key = (str(manifest.object["apiVersion"]).rpartition("/")[0], manifest.kind, manifest.namespace, name)
        if key in seen:
            yield f"{location}: {manifest.display_name} is already defined at {seen[key]}; keep only one"
        seen.setdefault(key, location)


def _resolve_path(inventory_dir: Path, text: str) -> Path:
    return Path(os.path.normpath(inventory_dir / expand_home(text)))


def _load_chart(
    addon: addons.AddonSettings, inventory_dir: Path, store: cache.Cache, messages: list[str]
) -> Addon:
    if shutil.which("helm") is None:
        messages.append(
            "its chart needs helm, which is not on the PATH; install it: https://helm.sh/docs/intro"
        )
    chart = addon.chart
    name: str = chart.name
    content: Any = [chart.repository, chart.name, chart.version]
    is_saved = chart.is_remote and store.keeps_charts
    if is_saved:
        name = str(saved_charts.fetch_chart(chart, store))
    elif not chart.is_remote:
        path = _resolve_path(inventory_dir, name)
        name = str(path)
        if not path.exists():
            messages.append(f"{path} does not exist; a chart from a repository needs repository and version")
        elif path.is_dir() and not files.is_chart(path):
            messages.append(f"{path} is not a chart: it has no Chart.yaml")
        else:
            content = _path_digest(path)
    value_files = [_resolve_path(inventory_dir, value_file) for value_file in chart.value_files]
    messages += [f"{value_file} does not exist" for value_file in value_files if not value_file.is_file()]
    files_of_values = [_path_digest(value_file) for value_file in value_files if value_file.is_file()]
    values = msgspec.json.encode(_stringify_keys(chart.values), order="sorted")
    return Addon(
        settings=addon,
        chart=name,
        is_saved=is_saved,
        value_files=tuple(map(str, value_files)),
        values=values,
        digest=objects.digest([content, files_of_values, hashlib.sha256(values).hexdigest()]),
    )


def _stringify_keys(value: Any) -> Any:
    """Convert keys to strings as Helm does. YAML keys can be numbers, or booleans such as `on`."""
    if isinstance(value, dict):
        return {_stringify_key(key): _stringify_keys(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_stringify_keys(item) for item in value]
    return str(value) if isinstance(value, str) else value


def _stringify_key(key: Any) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def _path_digest(path: Path) -> str:
    """Hash a file, or the names and contents of all files in a directory."""
    if path.is_file():
        return hashlib.sha256(path.read_bytes()).hexdigest()
    hasher = hashlib.sha256()
    for directory, directories, names in os.walk(path):
        directories.sort()
        for name in sorted(names):
            file = Path(directory, name)
            if file.is_file():
                content = hashlib.sha256(file.read_bytes()).hexdigest()
                hasher.update(f"{file.relative_to(path)}\0{content}\0".encode())
    return hasher.hexdigest()
