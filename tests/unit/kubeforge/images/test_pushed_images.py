"""The copies of pushed images: which node gets which, and what a failed or repeated push leaves."""

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.images import archives, pushed
from kubeforge.remote_state import archive as shared
from kubeforge.state import local as states
from tests.unit.kubeforge.images import made

APP = "docker.io/shop/app:1"


@pytest.fixture
def state(tmp_path: Path) -> states.ClusterState:
    return states.ClusterState(tmp_path / ".kubeforge/shop")


def keep(
    state: states.ClusterState, name: str, *machines: str, arch: str = "amd64", pin: bool = False
) -> None:
    path = made.write_docker_archive(state.root.parents[1] / "image.tar", name, architecture=arch)
    with archives.open_archive(path) as archive:
        pushed.Store(state).keep([(archive, image) for image in archive.images], machines, pin=pin)
    path.unlink()


def selected(state: states.ClusterState, machine: str, arch: str = "amd64") -> list[str]:
    return [entry.image.name for entry in pushed.select(pushed.Store(state), machine, arch, ()).entries]


def test_layers_are_stored_once_and_deleted_with_their_last_image(state: states.ClusterState) -> None:
    keep(state, APP)
    blobs = set(state.pushed_images_dir.iterdir())
    keep(state, "shop/app:2")
    assert set(state.pushed_images_dir.iterdir()) == blobs
    assert {path.stat().st_mode & 0o777 for path in blobs} == {0o600}
    assert shared.read_files(state, sealed=True) == {}
    store = pushed.Store(state)
    store.forget([APP])
    for blob in store.entries()[0].image.variants["amd64"].blobs:
        assert made.digest(b"".join(store.blob_chunks(blob.digest))) == blob.digest
    store.forget(["docker.io/shop/app:2"])
    assert not state.pushed_images_file.exists() and not list(state.pushed_images_dir.iterdir())


def test_image_that_a_node_has_is_not_replaced(state: states.ClusterState) -> None:
    keep(state, APP)
    assert pushed.select(pushed.Store(state), "w1", "amd64", [APP]) == pushed.Selection((), ())


def test_push_to_some_machines_is_kept_for_those(state: states.ClusterState) -> None:
    keep(state, APP, "w1", "w2", pin=True)
    keep(state, APP, "w2", arch="arm64")
    assert [selected(state, "w1"), selected(state, "w2", "arm64"), selected(state, "w3")] == [
        [APP],
        [APP],
        [],
    ]
    assert selected(state, "w2") == []
    keep(state, APP)
    assert [(entry.machines, entry.pin) for entry in pushed.Store(state).entries()] == [((), True)]


def test_other_architecture_and_incomplete_copy_are_reported(state: states.ClusterState) -> None:
    keep(state, APP)
    store = pushed.Store(state)
    assert pushed.select(store, "pi", "arm64", ()) == pushed.Selection(
        (), (f"pi lacks the pushed image {APP}, and it is not built for arm64",)
    )
    next(state.pushed_images_dir.iterdir()).write_bytes(b"")
    (problem,) = pushed.select(store, "w1", "amd64", ()).problems
    assert "incomplete" in problem
    keep(state, APP)
    assert selected(state, "w1") == [APP]


def test_full_disk_leaves_the_earlier_images(state: states.ClusterState) -> None:
    class FullDisk:
        def blob_chunks(self, digest: str) -> Iterator[bytes]:
            yield b"half"
            raise OSError(errno.ENOSPC, "No space left on device")

    keep(state, APP)
    store, before = (
        pushed.Store(state),
        {path: path.read_bytes() for path in state.pushed_images_dir.iterdir()},
    )
    with pytest.raises(errors.BundleError, match="No space left") as caught:
        store.keep([(FullDisk(), store.entries()[0].image)], (), pin=False)
    assert "--no-keep" in caught.value.hint
    assert {path: path.read_bytes() for path in state.pushed_images_dir.iterdir()} == before
    assert selected(state, "w1") == [APP]
