"""Which images are garbage collected when disk space is low."""

import asyncio
from types import SimpleNamespace

import pytest

from control_plane.component_base import kubelet_configuration as config_form
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import config, image_gc, machine
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from tests.support.fake_runtime import FakeRuntime


def runtime_with_images() -> FakeRuntime:
    images = [
        cri.Image(id="pause", repo_tags=["registry/pause:1"], size=1),
        cri.Image(id="stuck", repo_tags=["stuck:1"], size=10),
        cri.Image(id="old", repo_tags=["old:1"], size=100),
    ]
    return FakeRuntime(images=images, pause_image="registry/pause:1", undeletable_images=["stuck"])


async def test_image_gc_keeps_sandbox_image_and_continues_after_failure() -> None:
    runtime, clock = runtime_with_images(), FakeClock()
    remaining_sets: list[set[str]] = []
    collector = image_gc.GarbageCollector(
        runtime,  # type: ignore[arg-type]
        SimpleNamespace(all=list),  # type: ignore[arg-type]
        clock,
        config.KubeletConfiguration(),
        "/",
        lambda *_: None,
        lambda remaining, _: remaining_sets.append(set(remaining)),
    )
    await collector.free_space(0)
    await clock.advance(3600)
    assert await collector.free_space(1 << 40) == 100
    assert runtime.removed_images == ["old"]
    assert remaining_sets[-1] == {"pause", "stuck"}


async def test_image_gc_removes_images_past_maximum_age_without_disk_pressure() -> None:
    runtime, clock = runtime_with_images(), FakeClock()
    collector = image_gc.GarbageCollector(
        runtime,  # type: ignore[arg-type]
        SimpleNamespace(all=list),  # type: ignore[arg-type]
        clock,
        config.KubeletConfiguration(
            image_maximum_gc_age=config_form.Duration(3600), image_gc_high_threshold_percent=100
        ),
        "/",
        lambda *_: None,
        lambda *_: None,
    )
    await collector.garbage_collect_images()
    await clock.advance(3000)
    await collector.garbage_collect_images()
    assert not runtime.removed_images
    await clock.advance(700)
    await collector.garbage_collect_images()
    assert runtime.removed_images == ["old"]


def collector_for_full_disk(monkeypatch, **settings):
    """Returns a collector for a full disk, its runtime, its clock and the Events that it records."""
    disk = machine.Disk(capacity=10 << 30, available=0, used=10 << 30, inodes=1, inodes_free=1)
    monkeypatch.setattr(machine, "disk", lambda _: disk)
    runtime, clock, events = runtime_with_images(), FakeClock(), []
    collector = image_gc.GarbageCollector(
        runtime,
        SimpleNamespace(all=list),
        clock,
        config.KubeletConfiguration(**settings),
        "/",
        lambda _, reason, text: events.append((reason, text)),
        lambda *_: None,
    )
    return collector, runtime, clock, events


async def test_image_gc_high_threshold_of_100_disables_gc(monkeypatch):
    collector, runtime, _, events = collector_for_full_disk(
        monkeypatch, image_gc_high_threshold_percent=100, image_minimum_gc_age=0
    )
    await collector.garbage_collect_images()
    assert (runtime.removed_images, events) == ([], [])


async def test_repeated_image_gc_failure_emits_event(monkeypatch):
    collector, _, _, events = collector_for_full_disk(monkeypatch)
    await collector.garbage_collect_images()
    await collector.garbage_collect_images()
    assert [reason for reason, _ in events] == ["FreeDiskSpaceFailed", "FreeDiskSpaceFailed", "ImageGCFailed"]
    assert "image filesystem (100% of 10.0 GiB used)" in events[0][1]


async def test_image_gc_removes_oldest_never_used_image_first(monkeypatch):
    collector, runtime, clock, _ = collector_for_full_disk(monkeypatch)
    for _ in range(2):
        await collector.free_space(0)
        await clock.advance(3600)
        runtime.images = [cri.Image(id="newer", size=100), *runtime.images[-3:]]
    await collector.free_space(1)
    assert runtime.removed_images == ["old"]


@pytest.mark.parametrize(
    "reference",
    ["docker.io/team/pause:1", "team/pause:1", "team/pause", "team/pause@sha256:1", "team/pause:2@sha256:1"],
)
async def test_image_gc_keeps_the_sandbox_image_however_it_is_named(monkeypatch, reference):
    collector, runtime, _, _ = collector_for_full_disk(monkeypatch, image_minimum_gc_age=0)
    runtime.pause_image = reference
    tags = ["docker.io/team/pause:1", "docker.io/team/pause:latest"]
    runtime.images = [
        cri.Image(id="pause", repo_tags=tags, repo_digests=["docker.io/team/pause@sha256:1"]),
        cri.Image(id="other", repo_tags=["docker.io/myteam/pause:1"], repo_digests=["other@sha256:11"]),
    ]
    await collector.delete_unused_images()
    assert runtime.removed_images == ["other"]


@pytest.mark.parametrize(
    "usage",
    [{"image_id": "app"}, {"image_ref": "app@sha256:1"}, {"image": "app:1"}, {"mounted_images": ("app",)}],
)
async def test_image_gc_keeps_pinned_images_and_those_of_exited_containers(monkeypatch, usage):
    collector, runtime, _, _ = collector_for_full_disk(monkeypatch, image_minimum_gc_age=0)
    container = state.ContainerStatus(id="c", name="c", sandbox_id="s", state=state.State.EXITED, **usage)
    collector._runtime_cache.all = lambda: [state.PodRuntimeStatus(uid="u", containers=(container,))]
    runtime.images = [
        cri.Image(id="app", repo_tags=["app:1"], repo_digests=["app@sha256:1"]),
        cri.Image(id="pinned", pinned=True),
        cri.Image(id="unused"),
    ]
    await collector.delete_unused_images()
    assert runtime.removed_images == ["unused"]


@pytest.mark.parametrize(("capacity", "available"), [(100, 16), (0, 0)])
async def test_image_gc_removes_nothing_below_the_threshold_or_without_a_capacity(
    monkeypatch, capacity, available
):
    collector, runtime, _, _ = collector_for_full_disk(monkeypatch, image_minimum_gc_age=0)
    monkeypatch.setattr(machine, "disk", lambda _: SimpleNamespace(capacity=capacity, available=available))
    await collector.garbage_collect_images()
    assert runtime.removed_images == []


async def test_image_gc_runs_every_five_minutes_and_stops_at_the_low_threshold(monkeypatch):
    collector, runtime, clock, events = collector_for_full_disk(monkeypatch)
    runtime.images = [cri.Image(id=name, size=1 << 30) for name in "abc"]
    collector._on_images_freed = lambda *_: events.clear()
    task = asyncio.create_task(collector.run())
    await clock.advance(299)
    assert not runtime.removed_images
    await clock.advance(1)
    task.cancel()
    assert (runtime.removed_images, events) == (["a", "b"], [])


async def test_image_that_is_pulled_again_is_young_again(monkeypatch):
    collector, runtime, clock, _ = collector_for_full_disk(monkeypatch)
    for images in ([cri.Image(id="a")], [], [cri.Image(id="a")]):
        runtime.images = images
        await collector.delete_unused_images()
        await clock.advance(3600)
    assert not runtime.removed_images
