"""Loads admission webhooks and policies from static manifests (``staticManifestsDir``).

They apply from the first request, independently of the datastore, and cannot be read or changed through the
API. Only they can intercept changes to API-based webhooks and policies.

Source: KEP-5793, k8s.io/apiserver/pkg/admission/plugin/manifest, .../{policy,webhook}/manifest/loader.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api import errors, meta, yamltext
from control_plane.api.meta import Object
from control_plane.component_base import config_reload, config_reload_metrics
from control_plane.component_base.flags import UsageError

log = logging.getLogger(__name__)

#: The name suffix that is reserved for static manifests.
SUFFIX = ".static.k8s.io"
FIELD = "staticManifestsDir"
_API_VERSION = "admissionregistration.k8s.io/v1"
_SUFFIXES = (".yaml", ".yml", ".json")

#: Validates and defaults a document as the API would. Raises StatusError.
Check = Callable[[Object], Object]
#: A directory's objects by kind, sorted by name.
Found = Mapping[str, Sequence[Object]]


def _webhooks(obj: Object) -> None:
    for entry in obj.get("webhooks") or ():
        config, where = entry.get("clientConfig") or {}, f'webhook "{entry.get("name")}"'
        if config.get("service") is not None:
            raise ValueError(
                f"{where}: clientConfig.service is not supported for static manifests; "
                "use clientConfig.url instead"
            )
        if not config.get("url"):
            raise ValueError(f"{where}: clientConfig.url is required for static manifests")


def _policy(obj: Object) -> None:
    if obj["spec"].get("paramKind") is not None:
        raise ValueError("spec.paramKind is not supported for static manifests")


def _binding(obj: Object) -> None:
    policy = obj["spec"].get("policyName") or ""
    if not policy.endswith(SUFFIX):
        raise ValueError(f'spec.policyName "{policy}" must end with "{SUFFIX}"')
    if obj["spec"].get("paramRef") is not None:
        raise ValueError("spec.paramRef is not supported for static manifests")


#: For each plugin, the kinds that its directory may hold and their additional checks.
KINDS: Mapping[str, Mapping[str, Callable[[Object], None]]] = {
    "MutatingAdmissionWebhook": {"MutatingWebhookConfiguration": _webhooks},
    "ValidatingAdmissionWebhook": {"ValidatingWebhookConfiguration": _webhooks},
    "MutatingAdmissionPolicy": {
        "MutatingAdmissionPolicy": _policy,
        "MutatingAdmissionPolicyBinding": _binding,
    },
    "ValidatingAdmissionPolicy": {
        "ValidatingAdmissionPolicy": _policy,
        "ValidatingAdmissionPolicyBinding": _binding,
    },
}


class LoadedManifests(msgspec.Struct, frozen=True):
    """The objects of a manifest directory and the digest of its files, which is empty without files."""

    objects: Found
    digest: str


def load(folder: str, plugin: str, check: Check) -> LoadedManifests:
    """Loads the manifests in a directory, without descending into subdirectories.

    Raises: UsageError for an unreadable file or the first invalid document.
    """
    kinds = KINDS[plugin]
    found: dict[str, dict[str, Object]] = {kind: {} for kind in kinds}
    places: dict[tuple[str, str], str] = {}
    hashed, any_data = hashlib.sha256(), False
    for path, data in _files(folder):
        hashed.update(data + b"\0")
        any_data = True
        try:
            for document in _documents(data):
                obj = _accept(document, kinds, check)
                kind, name = obj["kind"], meta.name_of(obj)
                if name in found[kind]:
                    raise ValueError(f'duplicate name "{name}" (previously seen in "{places[kind, name]}")')
                found[kind][name], places[kind, name] = obj, path
        except (errors.StatusError, ValueError) as error:
            text = error.message if isinstance(error, errors.StatusError) else str(error)
            raise UsageError(f"error loading {path}: {' '.join(text.split())}") from error
    _check_references(folder, plugin, found)
    objects = {kind: [obj for _, obj in sorted(named.items())] for kind, named in found.items()}
    return LoadedManifests(objects, f"sha256:{hashed.hexdigest()}" if any_data else "")


def _files(folder: str) -> Iterator[tuple[str, bytes]]:
    try:
        for path in sorted(Path(folder).iterdir()):
            if path.suffix.lower() in _SUFFIXES and path.is_file() and (data := path.read_bytes()):
                yield str(path), data
    except OSError as error:
        raise UsageError(f"failed to read manifest directory {folder}: {error}") from error


def _documents(data: bytes) -> Iterator[Any]:
    """Yields the documents of a file, with lists expanded.

    Raises: ValueError.
    """
    repeated = yamltext.repeated_keys(data)
    if repeated:
        raise ValueError(f"strict decoding error: {', '.join(repeated)}")
    for document in yamltext.load_all(data):
        if document is None:
            continue
        if not isinstance(document, dict):
            raise ValueError("a document is not a mapping")
        kind = str(document.get("kind") or "")
        if not kind.endswith("List"):
            yield document
            continue
        own = {"apiVersion": document.get("apiVersion"), "kind": kind.removesuffix("List")}
        for item in document.get("items") or ():
            if not isinstance(item, dict):
                raise ValueError("an item is not a mapping")
            yield item if kind == "List" else {**own, **item}


def _accept(document: Object, kinds: Mapping[str, Callable[[Object], None]], check: Check) -> Object:
    """Validates a manifest and returns it with its defaults.

    Raises: ValueError, StatusError.
    """
    kind = str(document.get("kind"))
    if document.get("apiVersion") != _API_VERSION or kind not in kinds:
        raise ValueError(
            f"unsupported resource type {document.get('apiVersion')}, {kind}: expected {_API_VERSION}, "
            f"{' or '.join(kinds)}"
        )
    name = (document.get("metadata") or {}).get("name")
    if not name:
        raise ValueError(f"{kind} must have a name")
    if not str(name).endswith(SUFFIX):
        raise ValueError(f'{kind} "{name}" must have a name ending with "{SUFFIX}"')
    obj = check(document)
    try:
        kinds[kind](obj)
    except ValueError as error:
        raise ValueError(f'{kind} "{name}": {error}') from error
    return obj


def _check_references(folder: str, plugin: str, found: Mapping[str, Mapping[str, Object]]) -> None:
    for name, binding in found.get(f"{plugin}Binding", {}).items():
        policy = binding["spec"]["policyName"]
        if policy not in found[plugin]:
            raise UsageError(
                f'{folder}: binding "{name}" references policy "{policy}" which does not exist there'
            )


def check_directory(folder: str, plugin: str) -> None:
    """Checks that the path is an absolute path to a directory.

    Raises: UsageError.
    """
    problem = ""
    if not os.path.isabs(folder):
        problem = "must be an absolute file path"
    elif not os.path.exists(folder):
        problem = "unable to read: no such file or directory"
    elif not os.path.isdir(folder):
        problem = "must be a directory"
    if problem:
        raise UsageError(f'{plugin}: {FIELD}: Invalid value: "{folder}": {problem}')


class _ManifestDirectory:
    def __init__(self, path: str, plugin: str, check: Check, changed: Callable[[Found], None]) -> None:
        self.path, self._plugin, self._check, self._changed = path, plugin, check, changed
        self.since = config_reload.stamps(path)
        loaded = load(path, plugin, check)
        self._digest = loaded.digest
        changed(loaded.objects)
        config_reload_metrics.manifest_metrics().applied(loaded.digest, plugin)

    async def read_again(self) -> None:
        """Reloads the directory. If it is invalid, the previous manifests stay in effect."""
        metrics = config_reload_metrics.manifest_metrics()
        try:
            loaded = load(self.path, self._plugin, self._check)
        except UsageError as error:
            log.error("admission manifests of %s not reloaded: %s", self._plugin, error)
            metrics.count("failure", self._plugin)
            return
        if loaded.digest == self._digest:
            return
        self._digest = loaded.digest
        self._changed(loaded.objects)
        log.info("admission manifests of %s reloaded from %s", self._plugin, self.path)
        metrics.count("success", self._plugin)
        metrics.applied(loaded.digest, self._plugin)


class ManifestDirectories:
    """Watches the static manifest directories and reloads them when a file changes."""

    def __init__(self, check: Check) -> None:
        self._check = check
        self._folders: list[_ManifestDirectory] = []

    def add(self, path: str, plugin: str, changed: Callable[[Found], None]) -> None:
        """Calls ``changed`` with the manifests now and after each change. An empty path is ignored.

        Raises: UsageError.
        """
        if path:
            check_directory(path, plugin)
            self._folders.append(_ManifestDirectory(path, plugin, self._check, changed))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for folder in self._folders:
                following = config_reload.follow(
                    folder.path, folder.read_again, folder.since, look=config_reload.stamps
                )
                group.create_task(following, name=f"admission manifests in {folder.path}")
            # Returning would stop the server.
            await asyncio.Event().wait()
