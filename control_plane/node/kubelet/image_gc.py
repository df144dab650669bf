"""Image garbage collection by disk usage and age.

Source: kubernetes pkg/kubelet/images/image_gc_manager.go, pkg/kubelet/kuberuntime/kuberuntime_gc.go.
"""

import logging
from collections.abc import Callable, Collection, Iterable
from datetime import datetime
from typing import Final

from control_plane.lib.clock import Clock
from control_plane.node.kubelet import config as kubelet_config
from control_plane.node.kubelet import machine, metrics
from control_plane.node.kubelet.cri import client, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import pleg

log = logging.getLogger(__name__)

_CONTAINER_SECONDS: Final = 60.0
_IMAGE_GC_EVERY_PASSES: Final = 5

type RecordNode = Callable[[str, str, str], None]


class GarbageCollector:
    """Tracks when images were last used, and removes unused ones."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        status: pleg.RuntimeCache,
        clock: Clock,
        config: kubelet_config.KubeletConfiguration,
        image_fs: str,
        record_node: RecordNode,
        on_freed: Callable[[Collection[str], datetime], None],
    ) -> None:
        """Takes ``on_freed``, which receives the remaining image IDs and the start time of a collection."""
        self._runtime = runtime
        self._runtime_cache = status
        self._clock = clock
        self._config = config
        self._image_fs_path = image_fs
        self._record_node_event = record_node
        self._on_images_freed = on_freed
        self._image_first_seen_at: dict[str, float] = {}
        self._image_last_used_at: dict[str, float] = {}
        #: No container refers to this image, but every new pod needs it and it may not be pullable.
        self._sandbox_image = ""
        self._last_gc_failed = False

    async def run(self) -> None:
        pass_count = 0
        while True:
            try:
                await self._detect_images_in_use()
                if pass_count % _IMAGE_GC_EVERY_PASSES == 0:
                    await self.garbage_collect_images()
            except (client.RuntimeCallError, OSError) as error:
                log.warning("image garbage collection will be retried: %s", error)
            pass_count += 1
            await self._clock.sleep(_CONTAINER_SECONDS)

    async def _detect_images_in_use(self) -> set[str]:
        """Records when images were seen and used, and returns the IDs in use."""
        now = self._clock.monotonic()
        images_in_use = set(_image_references_in_use(self._runtime_cache.all()))
        images = await self._runtime.list_images()
        image_ids = set()
        for image in images:
            image_ids.add(image.id)
            self._image_first_seen_at.setdefault(image.id, now)
            if (
                image.id in images_in_use
                or images_in_use.intersection(image.repo_digests)
                or images_in_use.intersection(image.repo_tags)
            ):
                images_in_use.add(image.id)
                self._image_last_used_at[image.id] = now
        for table in (self._image_first_seen_at, self._image_last_used_at):
            for removed_id in set(table) - image_ids:
                del table[removed_id]
        return images_in_use

    async def garbage_collect_images(self) -> None:
        """Removes old images, and more once disk usage reaches the high threshold.

        A failure is reported as an Event if it repeats.
        """
        try:
            await self._free_old_images()
            problem = await self._free_to_low_threshold()
        except (client.RuntimeCallError, OSError) as error:
            problem = str(error)
        if problem:
            log.warning("image garbage collection will be retried: %s", problem)
            if self._last_gc_failed:
                self._record_node_event("Warning", "ImageGCFailed", problem)
        self._last_gc_failed = bool(problem)

    async def _free_to_low_threshold(self) -> str:
        """Returns why the threshold was not reached, or an empty string."""
        high_threshold, low_threshold = (
            self._config.image_gc_high_threshold_percent,
            self._config.image_gc_low_threshold_percent,
        )
        if high_threshold == 100 and not self._config.image_maximum_gc_age:
            return ""  # This setting disables the collection.
        disk = machine.disk(self._image_fs_path)
        if not disk.capacity:
            text = "invalid capacity 0 on image filesystem"
            self._record_node_event("Warning", "InvalidDiskCapacity", text)
            return text
        percent = 100 - disk.available * 100 // disk.capacity
        if percent < high_threshold:
            return ""
        bytes_to_free = disk.capacity * (100 - low_threshold) // 100 - disk.available
        freed_bytes = await self.free_space(bytes_to_free)
        if freed_bytes >= bytes_to_free:
            return ""
        text = (
            f"Insufficient free disk space on the node's image filesystem ({percent}% of "
            f"{_format_size(disk.capacity)} used). Failed to free sufficient space by deleting unused images "
            f"(freed {freed_bytes} bytes). Investigate disk "
            "usage, as it could be used by active images, logs, "
            "volumes, or other data."
        )
        self._record_node_event("Warning", "FreeDiskSpaceFailed", text)
        return text

    async def _free_old_images(self) -> None:
        """Removes images that this kubelet has seen unused for imageMaximumGCAge."""
        age = self._config.image_maximum_gc_age
        if age:
            await self.free_space(1 << 62, unused_for=age)

    async def free_space(self, bytes_to_free: int, unused_for: float = 0.0) -> int:
        """Frees ``bytes_to_free`` of unused images, least recently used first. Returns the bytes freed."""
        images_in_use = await self._detect_images_in_use()
        if not self._sandbox_image:
            self._sandbox_image = await self._runtime.sandbox_image()
        now, start_time = self._clock.monotonic(), self._clock.now()
        freed_bytes = 0
        images = sorted(
            await self._runtime.list_images(),
            key=lambda image: (
                self._image_last_used_at.get(image.id, -1.0),
                self._image_first_seen_at.get(image.id, now),
            ),
        )
        remaining_ids = {image.id for image in images}
        for image in images:
            if freed_bytes >= bytes_to_free:
                break
            first_seen = self._image_first_seen_at.get(image.id, now)
            too_young = now - first_seen < self._config.image_minimum_gc_age
            too_young = (
                too_young
                or now - max(first_seen, self._image_last_used_at.get(image.id, first_seen)) < unused_for
            )
            if (
                image.id in images_in_use
                or image.pinned
                or too_young
                or _refers_to(self._sandbox_image, image)
            ):
                continue
            try:
                await self._runtime.remove_image(image.id)
            except client.RuntimeCallError as error:
                log.warning("image %s cannot be removed: %s", image.id, error)
                continue
            remaining_ids.discard(image.id)
            # If the image is pulled again, its minimum age starts over.
            self._image_first_seen_at.pop(image.id, None)
            metrics.IMAGES_COLLECTED.labels("age" if unused_for else "space").inc()
            freed_bytes += int(image.size)
        self._on_images_freed(remaining_ids, start_time)
        return freed_bytes

    async def delete_unused_images(self) -> None:
        """Removes all unused, unpinned images older than imageMinimumGCAge, to relieve disk pressure."""
        await self.free_space(1 << 62)


def _refers_to(reference: str, image: cri.Image) -> bool:
    """Whether a reference names the image. It may have a digest, or omit the registry or the tag."""
    if digest := reference.partition("@")[2]:
        return any(name.endswith(f"@{digest}") for name in image.repo_digests)
    return any(f"/{tag}".endswith((f"/{reference}", f"/{reference}:latest")) for tag in image.repo_tags)


def _image_references_in_use(pods: Iterable[state.PodRuntimeStatus]) -> Iterable[str]:
    for pod in pods:
        for container in pod.containers:
            yield from (container.image_id, container.image_ref, container.image, *container.mounted_images)


def _format_size(size: int) -> str:
    for unit, shift in (("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size >> shift:
            return f"{size / (1 << shift):.1f} {unit}"
    return f"{size} B"
