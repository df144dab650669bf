"""Reads the add-ons' manifests, charts and values before anything is changed."""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import addons
from kubeforge.dev.check import documents
from kubeforge.dev.check import sources as files
from kubeforge.dev.check.model import Finding
from kubeforge.inventory import model
from kubeforge.stages.addons import cni_manifests, downloads, objects

_FILE_LIMIT = 64 * 2**20


class Addon(msgspec.Struct, frozen=True, kw_only=True):
    """A loaded add-on: either `manifests`, or a `chart` reference for Helm with `values` as JSON.

    `digest` covers the manifests, or the chart and its values.
    """

    settings: addons.AddonSettings
    manifests: tuple[documents.Manifest, ...] = ()
    chart: str = ""
    value_files: tuple[str, ...] = ()
    values: bytes = b""
    digest: str = ""

    @property
    def name(self) -> str:
        return self.settings.name


def read(inventory: model.Inventory) -> tuple[Addon, ...]:
    """Load all configured add-ons.

    Raises: errors.ConfigError with every missing file, missing program and invalid manifest.
    """
    problems: list[str] = []
    found = tuple(_read(one, inventory, problems) for one in inventory.settings.addons)
    if problems:
        raise errors.ConfigError(
            list(dict.fromkeys(problems)), hint="correct the add-ons; nothing was changed"
        )
    return found


def fingerprint(inventory: model.Inventory) -> str:
    """Return a hash of the add-ons' local files. For Kustomize, only the listed directory counts."""
    home = inventory.path.parent
    named = [
        text
        for addon in inventory.settings.addons
        for text in (
            *(one for one in addon.manifests if isinstance(one, str)),
            addon.kustomize,
            *addon.chart.value_files,
            "" if addon.chart.remote else addon.chart.name,
        )
        if text
    ]
    paths = [_path(home, text) for text in named]
    return objects.digest([_digest(path) for path in paths if path.exists()]) if paths else ""


def _read(addon: addons.AddonSettings, inventory: model.Inventory, problems: list[str]) -> Addon:
    told: list[str] = []
    home = inventory.path.parent
    try:
        if addon.source == "chart":
            return _chart(addon, home, told)
        manifests: list[documents.Manifest] = []
        for one in _texts(addon, home, told):
            for found in [one] if isinstance(one, Finding) else documents.read(one):
                if isinstance(found, Finding):
                    told.append(f"{found.path}:{found.line}: {found.message}")
                else:
                    manifests.append(found)
        if not manifests and not told:
            told.append("it contains no manifests (.yaml, .yml or .json files)")
        told += _untrackable(manifests)
        if not told:
            _configure_network(addon.name, manifests, inventory, told)
        digest = objects.digest([one.object for one in manifests])
        return Addon(settings=addon, manifests=tuple(manifests), digest=digest)
    except errors.ConfigError as error:
        told += error.problems
        return Addon(settings=addon)
    finally:
        problems += [f"add-on {addon.name}: {text}" for text in told]


def _configure_network(
    name: str, manifests: list[documents.Manifest], inventory: model.Inventory, told: list[str]
) -> None:
    try:
        changed = cni_manifests.configure(name, [one.object for one in manifests], inventory.settings)
    except ValueError as error:
        told.append(str(error))
        return
    for one, obj in zip(manifests, changed, strict=True):
        one.object = obj


def _texts(addon: addons.AddonSettings, home: Path, told: list[str]) -> Iterator[files.Text | Finding]:
    if addon.kustomize:
        folder = _path(home, addon.kustomize)
        if files.is_kustomization(folder):
            yield from files.find([folder])
        else:
            told.append(f"{folder} is not a directory with a kustomization.yaml")
        return
    for one in addon.manifests:
        if isinstance(one, addons.Download):
            yield files.Text(path=one.url, data=downloads.fetch(one), named=True)
            continue
        path = _path(home, one)
        if not path.exists():
            told.append(f"{path} does not exist")
        elif files.is_chart(path):
            told.append(f"{path} is a Helm chart; write chart: {{name: {one}}} instead of manifests")
        elif path.is_file() and path.stat().st_size > _FILE_LIMIT:
            told.append(f"{path} is larger than {_FILE_LIMIT // 2**20} MiB")
        else:
            yield from files.find([path])


def _untrackable(manifests: list[documents.Manifest]) -> Iterator[str]:
    """Yield an error for each object that cannot be tracked because it is unnamed or duplicated."""
    seen: dict[tuple[str, ...], str] = {}
    for one in manifests:
        place = f"{one.path}:{one.line()}"
        metadata = one.object.get("metadata")
        name = metadata.get("name") if isinstance(metadata, dict) else None
        if not isinstance(name, str) or not name:
            yield f"{place}: this {one.kind} has no metadata.name, so it could not be found again"
            continue
        key = (str(one.object["apiVersion"]).rpartition("/")[0], one.kind, one.namespace, name)
        if key in seen:
            yield f"{place}: {one.shown} is already defined at {seen[key]}; keep only one"
        seen.setdefault(key, place)


def _path(home: Path, text: str) -> Path:
    return Path(os.path.normpath(home / Path(text).expanduser()))


def _chart(addon: addons.AddonSettings, home: Path, told: list[str]) -> Addon:
    if shutil.which("helm") is None:
        told.append("its chart needs helm, which is not on the PATH; install it: https://helm.sh/docs/intro")
    chart = addon.chart
    name: str = chart.name
    content: Any = [chart.repository, chart.name, chart.version]
    if not chart.remote:
        path = _path(home, name)
        name = str(path)
        if not path.exists():
            told.append(f"{path} does not exist; a chart from a repository needs repository and version")
        elif path.is_dir() and not files.is_chart(path):
            told.append(f"{path} is not a chart: it has no Chart.yaml")
        else:
            content = _digest(path)
    value_files = [_path(home, one) for one in chart.value_files]
    told += [f"{one} does not exist" for one in value_files if not one.is_file()]
    files_of_values = [_digest(one) for one in value_files if one.is_file()]
    values = msgspec.json.encode(_plain(chart.values), order="sorted")
    return Addon(
        settings=addon,
        chart=name,
        value_files=tuple(map(str, value_files)),
        values=values,
        digest=objects.digest([content, files_of_values, hashlib.sha256(values).hexdigest()]),
    )


def _plain(value: Any) -> Any:
    """Convert keys to strings as Helm does. YAML keys can be numbers, or booleans such as `on`."""
    if isinstance(value, dict):
        return {_key(key): _plain(one) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(one) for one in value]
    return str(value) if isinstance(value, str) else value


def _key(key: Any) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def _digest(path: Path) -> str:
    """Hash a file, or the names and contents of all files in a directory."""
    if path.is_file():
        return hashlib.sha256(path.read_bytes()).hexdigest()
    whole = hashlib.sha256()
    for folder, folders, names in os.walk(path):
        folders.sort()
        for name in sorted(names):
            file = Path(folder, name)
            if file.is_file():
                content = hashlib.sha256(file.read_bytes()).hexdigest()
                whole.update(f"{file.relative_to(path)}\0{content}\0".encode())
    return whole.hexdigest()
