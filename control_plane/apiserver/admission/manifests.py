"""Loads admission webhooks and policies from static manifests (``staticManifestsDir``).

They apply from the first request, independently of the datastore, and cannot be read or changed through the
API. Only they can intercept changes to API-based webhooks and policies.

Source: KEP-5793, k8s.io/apiserver/pkg/admission/plugin/manifest, .../{policy,webhook}/manifest/loader.
"""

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
type Check = Callable[[Object], Object]
#: A directory's objects by kind, sorted by name.
type ManifestsByKind = Mapping[str, Sequence[Object]]


def _validate_static_webhooks(obj: Object) -> None:
    for entry in obj.get("webhooks") or ():
        config, location = entry.get("clientConfig") or {}, f'webhook "{entry.get("name")}"'
        if config.get("service") is not None:
            raise ValueError(
                f"{location}: clientConfig.service is not supported for static manifests; "
                "use clientConfig.url instead"
            )
        if not config.get("url"):
            raise ValueError(f"{location}: clientConfig.url is required for static manifests")


def _validate_static_policy(obj: Object) -> None:
    if obj["spec"].get("paramKind") is not None:
        raise ValueError("spec.paramKind is not supported for static manifests")


def _validate_static_binding(obj: Object) -> None:
    policy = obj["spec"].get("policyName") or ""
    if not policy.endswith(SUFFIX):
        raise ValueError(f'spec.policyName "{policy}" must end with "{SUFFIX}"')
    if obj["spec"].get("paramRef") is not None:
        raise ValueError("spec.paramRef is not supported for static manifests")


#: For each plugin, the kinds that its directory may hold and their additional checks.
KINDS: Mapping[str, Mapping[str, Callable[[Object], None]]] = {
    "MutatingAdmissionWebhook": {"MutatingWebhookConfiguration": _validate_static_webhooks},
    "ValidatingAdmissionWebhook": {"ValidatingWebhookConfiguration": _validate_static_webhooks},
    "MutatingAdmissionPolicy": {
        "MutatingAdmissionPolicy": _validate_static_policy,
        "MutatingAdmissionPolicyBinding": _validate_static_binding,
    },
    "ValidatingAdmissionPolicy": {
        "ValidatingAdmissionPolicy": _validate_static_policy,
        "ValidatingAdmissionPolicyBinding": _validate_static_binding,
    },
}


class LoadedManifests(msgspec.Struct, frozen=True):
    """The objects of a manifest directory and the digest of its files, which is empty without files."""

    objects: ManifestsByKind
    digest: str


def load(directory: str, plugin: str, check: Check) -> LoadedManifests:
    """Loads the manifests in a directory, without descending into subdirectories.

    Raises: UsageError for an unreadable file or the first invalid document.
    """
    kinds = KINDS[plugin]
    by_kind: dict[str, dict[str, Object]] = {kind: {} for kind in kinds}
    source_files: dict[tuple[str, str], str] = {}
    hasher, any_data = hashlib.sha256(), False
    for path, data in _read_manifest_files(directory):
        hasher.update(data + b"\0")
        any_data = True
        try:
            for document in _parse_documents(data):
                obj = _validate_manifest(document, kinds, check)
                kind, name = obj["kind"], meta.name_of(obj)
                if name in by_kind[kind]:
                    raise ValueError(
                        f'duplicate name "{name}" (previously seen in "{source_files[kind, name]}")'
                    )
                by_kind[kind][name], source_files[kind, name] = obj, path
        except (errors.StatusError, ValueError) as error:
            text = error.message if isinstance(error, errors.StatusError) else str(error)
            raise UsageError(f"error loading {path}: {' '.join(text.split())}") from error
    _check_references(directory, plugin, by_kind)
    objects = {kind: [obj for _, obj in sorted(by_name.items())] for kind, by_name in by_kind.items()}
    return LoadedManifests(objects, f"sha256:{hasher.hexdigest()}" if any_data else "")


def _read_manifest_files(directory: str) -> Iterator[tuple[str, bytes]]:
    try:
        for path in sorted(Path(directory).iterdir()):
            if path.suffix.lower() in _SUFFIXES and path.is_file() and (data := path.read_bytes()):
                yield str(path), data
    except OSError as error:
        raise UsageError(f"failed to read manifest directory {directory}: {error}") from error


def _parse_documents(data: bytes) -> Iterator[Any]:
    """Yields the documents of a file, with lists expanded.

    Raises: ValueError.
    """
    duplicate_messages = yamltext.duplicate_key_messages(data)
    if duplicate_messages:
        raise ValueError(f"strict decoding error: {', '.join(duplicate_messages)}")
    for document in yamltext.load_all(data):
        if document is None:
            continue
        if not isinstance(document, dict):
            raise ValueError("a document is not a mapping")
        kind = str(document.get("kind") or "")
        if not kind.endswith("List"):
            yield document
            continue
        type_meta = {"apiVersion": document.get("apiVersion"), "kind": kind.removesuffix("List")}
        for item in document.get("items") or ():
            if not isinstance(item, dict):
                raise ValueError("an item is not a mapping")
            yield item if kind == "List" else {**type_meta, **item}


def _validate_manifest(
    document: Object, kinds: Mapping[str, Callable[[Object], None]], check: Check
) -> Object:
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


def _check_references(directory: str, plugin: str, by_kind: Mapping[str, Mapping[str, Object]]) -> None:
    for name, binding in by_kind.get(f"{plugin}Binding", {}).items():
        policy = binding["spec"]["policyName"]
        if policy not in by_kind[plugin]:
            raise UsageError(
                f'{directory}: binding "{name}" references policy "{policy}" which does not exist there'
            )


def check_directory(directory: str, plugin: str) -> None:
    """Checks that the path is an absolute path to a directory.

    Raises: UsageError.
    """
    problem = ""
    if not os.path.isabs(directory):
        problem = "must be an absolute file path"
    elif not os.path.exists(directory):
        problem = "unable to read: no such file or directory"
    elif not os.path.isdir(directory):
        problem = "must be a directory"
    if problem:
        raise UsageError(f'{plugin}: {FIELD}: Invalid value: "{directory}": {problem}')


class _ManifestDirectory:
    def __init__(
        self, path: str, plugin: str, check: Check, changed: Callable[[ManifestsByKind], None]
    ) -> None:
        self.path, self._plugin_name, self._check_object, self._on_change = path, plugin, check, changed
        self.file_stamps = config_reload.directory_stamps(path)
        loaded_manifests = load(path, plugin, check)
        self._manifests_digest = loaded_manifests.digest
        changed(loaded_manifests.objects)
        config_reload_metrics.manifest_metrics().record_active_config(loaded_manifests.digest, plugin)

    async def reload(self) -> None:
        """Reloads the directory. If it is invalid, the previous manifests stay in effect."""
        metrics = config_reload_metrics.manifest_metrics()
        try:
            loaded_manifests = load(self.path, self._plugin_name, self._check_object)
        except UsageError as error:
            log.error("admission manifests of %s not reloaded: %s", self._plugin_name, error)
            metrics.record_reload("failure", self._plugin_name)
            return
        if loaded_manifests.digest == self._manifests_digest:
            return
        self._manifests_digest = loaded_manifests.digest
        self._on_change(loaded_manifests.objects)
        log.info("admission manifests of %s reloaded from %s", self._plugin_name, self.path)
        metrics.record_reload("success", self._plugin_name)
        metrics.record_active_config(loaded_manifests.digest, self._plugin_name)


class ManifestDirectories:
    """Watches the static manifest directories and reloads them when a file changes."""

    def __init__(self, check: Check) -> None:
        self._check_object = check
        self._directories: list[_ManifestDirectory] = []

    def add(self, path: str, plugin: str, changed: Callable[[ManifestsByKind], None]) -> None:
        """Calls ``changed`` with the manifests now and after each change. An empty path is ignored.

        Raises: UsageError.
        """
        if path:
            check_directory(path, plugin)
            self._directories.append(_ManifestDirectory(path, plugin, self._check_object, changed))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for directory in self._directories:
                reload_loop = config_reload.watch_file_changes(
                    directory.path,
                    directory.reload,
                    directory.file_stamps,
                    look=config_reload.directory_stamps,
                )
                group.create_task(reload_loop, name=f"admission manifests in {directory.path}")
            # Returning would stop the server.
            await asyncio.Event().wait()
