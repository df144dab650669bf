"""Parses static pod manifests and watches the manifest directory.

The directory is read at startup, on inotify events and periodically. An invalid manifest is reported, and its
previous pod keeps running. If several files define the same pod, the last one in alphabetical order is used.

Source: kubernetes pkg/kubelet/config/{file,file_linux,common}.go.
"""

import asyncio
import contextlib
import copy
import hashlib
import json
import logging
import os
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final, Protocol, cast

import yaml

from control_plane.api import errors, meta, pod_defaults, v1, yaml_merges, yamltext
from control_plane.component_base import inotify
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.pods import static_validation
from control_plane.node.kubelet.volumes import payload
lazy from control_plane.api import codec

log = logging.getLogger(__name__)

_EVENTS: Final = (
    inotify.MODIFY
    | inotify.CLOSE_WRITE
    | inotify.MOVED_FROM
    | inotify.MOVED_TO
    | inotify.CREATE
    | inotify.DELETE
)
_DEBOUNCE_SECONDS: Final = 0.05
_MISSING_SECONDS: Final = 1.0
_POD: Final = meta.GroupVersionKind("", "v1", "Pod")

_TOLERATE_ALL_NO_EXECUTE: Final[v1.Toleration] = {"operator": "Exists", "effect": "NoExecute"}
"""The toleration that is added to pods from files."""

_FROM_API: Final = {
    "clusterTrustBundle": "clustertrustbundles",
    "csi": "csidrivers (via CSI volumes)",
    "ephemeral": "persistentvolumeclaims (via ephemeral volumes)",
    "glusterfs": "endpoints (via glusterFS volumes)",
    "persistentVolumeClaim": "persistentvolumeclaims",
    "podCertificate": "podcertificates",
    "serviceAccountToken": "serviceaccounts (via projected volumes)",
}
"""Maps volume and projection types to the API resource that they need."""

type _Stamp = tuple[int, ...]
"""Changes whenever a file does. Copies and images often preserve the modification time."""

type OnPods = Callable[[dict[str, v1.Pod]], None]


class ManifestError(ValueError):
    """A manifest does not describe a valid static pod."""


class Source(Protocol):
    """A static pod source. ``kind`` is upstream's name for it, and ``has_synced`` is set after the first
    read.
    """

    kind: str
    has_synced: bool

    async def run(self, on_pods: OnPods) -> None:
        """Calls ``on_pods`` with all of the source's pods by UID whenever they may have changed."""


def load(text: bytes) -> Any:
    """Parses a JSON manifest, or the first document of a YAML one.

    Raises: ManifestError.
    """
    try:
        if text.lstrip().startswith(b"{"):
            # JSON has escapes that YAML lacks.
            with contextlib.suppress(ValueError):
                return json.loads(text)
        document = yamltext.load(text)
    except (ValueError, RecursionError) as error:
        raise ManifestError(f"not YAML: {' '.join(str(error).split())}") from error
    return _load_as_earlier_releases(text) or document


def _load_as_earlier_releases(text: bytes) -> meta.Object | None:
    """Returns a Pod or PodList in PyYAML's dialect, or None if that misreads it.

    The UID is a hash of the parsed document. A pod would restart in an upgrade if ``1.0`` became ``1``, and
    would be rejected if the argument ``y`` became true. ``text`` must have passed the limits on aliases.
    """
    try:
        document = json.loads(json.dumps(yaml.load(text, Loader=yaml_merges.SafeLoader)))
        if not isinstance(document, dict) or document.get("kind") not in ("Pod", "PodList"):
            return None
        for item in document.get("items") or () if document["kind"] == "PodList" else [document]:
            codec.check(copy.deepcopy({**item, "apiVersion": "v1", "kind": "Pod"}), _POD)
    except yaml.YAMLError, errors.StatusError, TypeError, ValueError, RecursionError:
        return None
    return document


def build_static_pod(document: Any, source: str, node_name: str, kind: str = "file") -> v1.Pod:
    """Builds a static pod with its generated name, UID and annotations. ``source`` is the path or URL.

    Raises: ManifestError if the document is not a valid Pod.
    """
    if not isinstance(document, dict) or document.get("kind") != "Pod" or document.get("apiVersion") != "v1":
        raise ManifestError("not a v1 Pod")
    try:
        pod = cast("v1.Pod", codec.check(document, _POD).obj)
    except errors.StatusError as error:
        raise ManifestError(str(error)) from error
    metadata = meta.metadata(pod).copy()
    spec = pod_util.spec_of(pod).copy()
    if not metadata.get("name") or not spec.get("containers"):
        raise ManifestError("metadata.name and spec.containers are required")
    digest = hashlib.md5(f"host:{node_name}\n{kind}:{source}\n".encode(), usedforsecurity=False)
    digest.update(json.dumps(document, sort_keys=True).encode())
    if not metadata.get("uid"):
        metadata["uid"] = digest.hexdigest()
    metadata["name"] = f"{metadata['name']}-{node_name.lower()}"
    metadata["namespace"] = metadata.get("namespace") or "default"
    metadata["annotations"] = {
        **(metadata.get("annotations") or {}),
        # kubectl finds the events of a mirror pod by this value, so it must be the UID.
        pod_util.CONFIG_HASH: metadata["uid"],
        pod_util.CONFIG_SOURCE: kind,
        pod_util.CONFIG_SEEN: datetime.now(UTC).strftime(pod_util.SEEN_FORMAT),
    }
    spec["nodeName"] = node_name
    tolerations = list(spec.get("tolerations") or ())
    if kind == "file" and _TOLERATE_ALL_NO_EXECUTE not in tolerations:
        spec["tolerations"] = [*tolerations, _TOLERATE_ALL_NO_EXECUTE]
    pod_defaults.default_pod({"spec": spec})
    pod_defaults.default_pod_level_resources(cast(meta.Object, spec))
    if kind := _referenced_api_resource({"spec": spec}):
        raise ManifestError(f"static pods may not reference {kind}")
    static_pod: v1.Pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": spec,
        "status": {"phase": "Pending"},
    }
    if field_errors := static_validation.validation_errors(static_pod):
        raise ManifestError(f"invalid pod: {', '.join(map(str, field_errors))}")
    return static_pod


def _referenced_api_resource(pod: v1.Pod) -> str:
    """Returns an API resource that the pod refers to, or an empty string.

    Source: kubernetes pkg/api/pod/util.go (HasAPIObjectReference).
    """
    spec, objects = pod_util.spec_of(pod), {kind for kind, _ in payload.referenced_objects(pod)}
    if spec.get("serviceAccountName"):
        return "serviceaccounts"
    if any(map(_needs_secret_to_mount, spec.get("volumes") or ())):
        objects.add("Secret")
    if objects:
        return "secrets" if "Secret" in objects else "configmaps"
    if spec.get("resourceClaims"):
        return "resourceclaims"
    for volume in spec.get("volumes") or ():
        parts = (volume.get("projected") or {}).get("sources") or ()
        for source_type in (*volume, *(source_type for projection in parts for source_type in projection)):
            if source_type in _FROM_API:
                return _FROM_API[source_type]
    return ""


def _needs_secret_to_mount(volume: v1.Volume) -> bool:
    return "azureFile" in volume or any(
        isinstance(source, dict) and source.get("secretRef") for source in volume.values()
    )


class DirectorySource:
    """The static pod source for ``staticPodPath``, which names a directory or one manifest."""

    kind = "file"

    def __init__(self, directory: str, node_name: str, check_seconds: float) -> None:
        self._directory = directory
        self._node_name = node_name
        self._check_seconds = check_seconds
        self.has_synced = False
        self._pods_by_file: dict[str, tuple[_Stamp, v1.Pod]] = {}
        self._files_changed_event = asyncio.Event()

    async def run(self, on_pods: OnPods) -> None:
        loop = asyncio.get_running_loop()
        descriptor = None
        try:
            while True:
                if descriptor is None and (descriptor := inotify.watch(self._directory, _EVENTS)) is not None:
                    loop.add_reader(descriptor, self._drain_inotify_events, descriptor)
                self._read_manifests(on_pods)
                is_missing = descriptor is None and not os.path.exists(self._directory)
                try:
                    async with asyncio.timeout(_MISSING_SECONDS if is_missing else self._check_seconds):
                        await self._files_changed_event.wait()
                    # Editors write in several steps.
                    await asyncio.sleep(_DEBOUNCE_SECONDS)
                except TimeoutError:
                    continue
                finally:
                    self._files_changed_event.clear()
        finally:
            if descriptor is not None:
                loop.remove_reader(descriptor)
                os.close(descriptor)

    def _drain_inotify_events(self, descriptor: int) -> None:
        os.read(descriptor, 65536)
        self._files_changed_event.set()

    def _manifest_paths(self) -> list[str]:
        if not os.path.isdir(self._directory):
            return [self._directory]
        names = sorted(os.listdir(self._directory))
        return [os.path.join(self._directory, name) for name in names if not name.startswith(".")]

    def _read_manifests(self, on_pods: OnPods) -> None:
        try:
            paths = self._manifest_paths()
        except OSError as error:
            log.error("cannot read static pod directory %s: %s", self._directory, error)
            return
        current_pods: dict[str, tuple[_Stamp, v1.Pod]] = {}
        for path in paths:
            if not os.path.isfile(path):
                continue
            cached_entry = self._pods_by_file.get(path)
            try:
                file_stat = os.stat(path)
                file_stamp = (
                    file_stat.st_ino,
                    file_stat.st_mtime_ns,
                    file_stat.st_ctime_ns,
                    file_stat.st_size,
                )
                if cached_entry is not None and cached_entry[0] == file_stamp:
                    current_pods[path] = cached_entry
                    continue
                with open(path, "rb") as stream:
                    current_pods[path] = (
                        file_stamp,
                        build_static_pod(load(stream.read()), path, self._node_name),
                    )
            except (OSError, ManifestError) as error:
                log.error("cannot use static pod manifest %s: %s", path, error)
                if cached_entry is not None:
                    current_pods[path] = cached_entry
        by_name = {pod_util.pod_full_name(pod): (path, pod) for path, (_, pod) in current_pods.items()}
        for path, (_, pod) in current_pods.items() if current_pods != self._pods_by_file else ():
            if (first_path := by_name[pod_util.pod_full_name(pod)][0]) != path:
                log.warning("ignoring static pod manifest %s: %s defines the same pod", path, first_path)
        self._pods_by_file = current_pods
        on_pods({meta.uid_of(pod): pod for _, pod in by_name.values()})
        self.has_synced = True
