"""Sets up the volumes that the kubelet fills itself: emptyDir, configMap, secret, downwardAPI and projected.

A few lines of a pod can ask for any number of copies of a large object. So the size of each volume is charged
to the pod's budget before its files are built, and they are written in a thread.

Source: kubernetes pkg/volume/{emptydir,configmap,secret,downwardapi,projected}.
"""

import asyncio
import functools
import os
import stat
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from control_plane.api import meta, quantity, v1
from control_plane.node.kubelet import (
    downward_api,
    environment_errors,
    limits,
    offloading,
    pod_util,
)
from control_plane.node.kubelet.volumes import atomic_writer, mounts, nested_mounts, payload, tmpfs_size
lazy from control_plane.node.kubelet import huge_pages

#: A larger volume is written by the thread for bulk work.
_BULK_FILES: Final = 500
_BULK_BYTES: Final = 4 << 20
_OBJECT_KINDS: Final = (("configMap", "ConfigMap"), ("secret", "Secret"))


class ContentSources(Protocol):
    """Where the contents of these volumes come from."""

    async def lookup(self, pod: v1.Pod, kind: str, name: str) -> meta.Object | None: ...

    async def projected(
        self, pod: v1.Pod, volume: str, index: int, part: v1.VolumeProjection
    ) -> Mapping[str, str] | None: ...


class _Size(NamedTuple):
    files: int = 0
    size: int = 0

    def plus(self, other: _Size) -> _Size:
        return _Size(self.files + other.files, self.size + other.size)


class FileVolumes:
    """Sets up these volumes for one sync of one pod. They share its budget, and take turns."""

    def __init__(
        self,
        pod: v1.Pod,
        facts: downward_api.DownwardApiValues,
        sources: ContentSources,
        capacity_memory: int,
    ) -> None:
        self._pod = pod
        self._facts = facts
        self._sources = sources
        self._capacity_memory = capacity_memory
        group = (pod_util.spec_of(pod).get("securityContext") or {}).get("fsGroup")
        self._group = None if group is None else int(group)
        self._turn = asyncio.Lock()
        self._pacer = offloading.Pacer()
        self._used = _Size()
        self._object_sizes: dict[int, tuple[meta.Object, _Size]] = {}
        self._field_sizes: dict[str, int] = {}

    @functools.cached_property
    def _tmpfs_bytes(self) -> int:
        allocatable = quantity.value(self._facts.allocatable.get("memory", "0")) or self._capacity_memory
        return tmpfs_size.size_in_bytes(self._pod, allocatable)

    @functools.cached_property
    def _nested_mount_points(self) -> Mapping[str, set[str]]:
        return nested_mounts.mount_points_by_volume(self._pod)

    async def set_up_empty_dir(self, directory: str, source: v1.EmptyDirVolumeSource) -> None:
        """Raises VolumeError, OSError."""
        medium = source.get("medium") or ""
        if medium not in ("", "Memory") and not medium.startswith("HugePages"):
            raise payload.VolumeError(f'unknown storage medium "{medium}"')
        await self._pause_if_due()
        exists = os.path.isdir(directory)
        os.makedirs(directory, mode=0o777, exist_ok=True)
        if medium == "Memory" and not mounts.is_mount_point(directory):
            size_limit = quantity.value(source.get("sizeLimit") or "0")
            mounts.mount_tmpfs(directory, min(self._tmpfs_bytes, size_limit or self._tmpfs_bytes))
        elif medium.startswith("HugePages") and not mounts.is_mount_point(directory):
            try:
                page_size = huge_pages.huge_page_size_bytes(self._pod, medium)
            except ValueError as error:
                raise payload.VolumeError(str(error)) from error
            mounts.mount("nodev", directory, "hugetlbfs", 0, f"pagesize={page_size}")
        elif exists:
            return
        self._set_directory_permissions(directory, in_memory=medium == "Memory")

    async def _pause_if_due(self) -> None:
        # The lock holds back the other volumes' tasks, which would otherwise all run in this pause.
        async with self._turn:
            await self._pacer.pause_if_due()

    async def write(self, directory: str, name: str, volume_type: str, source: Any) -> None:
        """Creates or updates a configMap, secret, downwardAPI or projected volume.

        Raises: VolumeError, CacheTimeout, PathError, OSError.
        """
        objects: dict[tuple[str, str], meta.Object | None] = {}
        credentials: dict[int, Mapping[str, str]] = {}
        parts: Sequence[Any] = (
            source.get("sources") or () if volume_type == "projected" else ({volume_type: source},)
        )
        mount_points = self._nested_mount_points.get(name, ())
        size = _Size(sum(map(_entries_for_path, mount_points)))
        for index, part in enumerate(parts):
            await self._pause_if_due()
            for key, kind in _OBJECT_KINDS:
                if part.get(key) is not None:
                    object_name = part[key].get("secretName") or part[key].get("name") or ""
                    obj = objects[kind, object_name] = await self._sources.lookup(
                        self._pod, kind, object_name
                    )
                    size = size.plus(self._object_size(obj, part[key].get("items")) if obj else _Size())
            size = size.plus(self._downward_api_size((part.get("downwardAPI") or {}).get("items") or ()))
            if (contents := await self._sources.projected(self._pod, name, index, part)) is not None:
                credentials[index] = contents
                size = size.plus(
                    _Size(sum(map(_entries_for_path, contents)), sum(map(len, contents.values())))
                )
            self._check_budget(size)
        self._check_budget(size)
        self._used = self._used.plus(size)
        in_memory = volume_type != "configMap"

        def write_files() -> None:
            files = self._build_payload(volume_type, source, lambda *key: objects[key], credentials)
            os.makedirs(directory, mode=0o755, exist_ok=True)
            if in_memory and not mounts.is_mount_point(directory):
                # Secrets and tokens must never reach a disk.
                mounts.mount_tmpfs(directory, self._tmpfs_bytes)
            self._set_directory_permissions(directory, in_memory=in_memory)
            atomic_writer.write(directory, files, self._group)
            nested_mounts.create_directories(directory, mount_points)

        if size.files > _BULK_FILES or size.size > _BULK_BYTES:
            await offloading.run_in_thread(write_files, bulk=True)
        else:
            async with self._turn:
                await offloading.run_in_thread(write_files)

    def _check_budget(self, size: _Size) -> None:
        total = self._used.plus(size)
        if total.files > limits.POD_VOLUME_FILES or total.size > limits.POD_VOLUME_BYTES:
            raise payload.VolumeError(
                "the pod's configMap, secret, downwardAPI and projected volumes need more than "
                f"{limits.POD_VOLUME_FILES} files or {limits.POD_VOLUME_BYTES >> 20} MiB together"
            )

    def _object_size(self, obj: meta.Object, items: Sequence[v1.KeyToPath] | None) -> _Size:
        """Returns the size of an object's files. Binary data counts with its length in base64."""
        texts, binaries = obj.get("data") or {}, obj.get("binaryData") or {}
        if items:
            return _Size(
                sum(_entries_for_path(item["path"]) for item in items),
                sum(len(texts.get(item["key"]) or binaries.get(item["key"]) or "") for item in items),
            )
        if id(obj) not in self._object_sizes:
            size = sum(map(len, texts.values())) + sum(map(len, binaries.values()))
            self._object_sizes[id(obj)] = obj, _Size(len(texts) + len(binaries), size)
        return self._object_sizes[id(obj)][1]

    def _downward_api_size(self, items: Sequence[v1.DownwardAPIVolumeFile]) -> _Size:
        size = 0
        for field in (item["fieldRef"]["fieldPath"] for item in items if item.get("fieldRef")):
            if field not in self._field_sizes:
                try:
                    self._field_sizes[field] = len(
                        downward_api.resolve_field_ref(self._pod, field, self._facts)
                    )
                except environment_errors.ContainerEnvError as error:
                    raise payload.VolumeError(str(error)) from error
            size += self._field_sizes[field]
        return _Size(sum(_entries_for_path(item["path"]) for item in items), size)

    def _build_payload(
        self,
        volume_type: str,
        source: Any,
        lookup: payload.Lookup,
        credentials: Mapping[int, Mapping[str, str]],
    ) -> payload.Payload:
        namespace, mode = meta.namespace_of(self._pod), int(source.get("defaultMode", 0o644))
        if volume_type == "configMap":
            return payload.config_map_payload(source, lookup, namespace, mode)
        if volume_type == "secret":
            return payload.secret_payload(source, lookup, namespace, mode)
        if volume_type == "downwardAPI":
            return payload.downward_api_payload(source, self._pod, self._facts, mode)
        return payload.projected_payload(source, self._pod, self._facts, lookup, credentials)

    def _set_directory_permissions(self, directory: str, *, in_memory: bool) -> None:
        """Sets the group and mode of a volume's top directory. A tmpfs keeps its sticky bit."""
        if self._group is not None:
            os.chown(directory, -1, self._group)
        setgid = 0 if self._group is None else stat.S_ISGID
        os.chmod(directory, 0o777 | (stat.S_ISVTX if in_memory else 0) | setgid)


def _entries_for_path(path: str) -> int:
    """Counts a file and each directory above it, even one that other files share."""
    return path.count("/") + 1
