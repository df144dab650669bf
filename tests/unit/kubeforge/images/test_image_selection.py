"""Which images are sent to a node, and which go into an archive of the cluster's images."""

import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.images import archives, listing, nodes, push, save
from tests.unit.kubeforge.images import made

_LIST = """\
x86_64
pins not
--- kubeforge ---
REF TYPE DIGEST SIZE PLATFORMS LABELS
docker.io/library/app:1 application/vnd.oci.image.manifest.v1+json sha256:aa 1.5 MiB linux/amd64 \
io.cri-containerd.image=managed,io.cri-containerd.pinned=pinned
docker.io/library/app@sha256:aa application/vnd.oci.image.manifest.v1+json sha256:aa 1.5 MiB linux/amd64 -
docker.io/library/old@sha256:bb application/vnd.oci.image.manifest.v1+json sha256:bb 512.0 KiB linux/amd64 -
sha256:c0 application/vnd.oci.image.manifest.v1+json sha256:aa 1.5 MiB linux/amd64 -
--- kubeforge ---
sha256:aa
sha256:c0
--- kubeforge ---
CONTAINER    IMAGE    RUNTIME
1234 docker.io/library/app:1 io.containerd.runc.v2
5678 sha256:c0 io.containerd.runc.v2
"""


def contents(architecture: str = "amd64", **images: nodes.NodeImage) -> nodes.Contents:
    by_name = {f"docker.io/library/{name}:1": image for name, image in images.items()}
    return nodes.Contents(architecture=architecture, pins=True, images=by_name, blobs=frozenset(), used=())


def test_ctr_output_is_parsed_into_images_and_usage() -> None:
    node_contents = nodes.parse(_LIST)
    assert (node_contents.architecture, node_contents.pins, node_contents.blobs) == (
        "amd64",
        False,
        {"sha256:aa", "sha256:c0"},
    )
    app, old = listing.image_rows({"w1": node_contents, "w2": node_contents})
    assert (app.name, app.size, app.containers, app.pinned) == ("docker.io/library/app:1", 3 << 19, 4, False)
    can_pin = nodes.parse(_LIST.replace("pins not", "pins"))
    assert listing.image_rows({"w1": can_pin})[0].pinned
    assert not listing.image_rows({"w1": can_pin, "w2": node_contents})[0].pinned
    assert (old.name, old.containers, old.machines) == ("docker.io/library/old@sha256:bb", 0, ("w1", "w2"))
    assert listing.node_image_totals(node_contents) == listing.Total(
        images=2, size=(3 << 19) + (1 << 19), unused=1 << 19
    )


def test_push_uploads_only_blobs_missing_on_node(tmp_path: Path) -> None:
    with archives.open_archive(made.write_docker_archive(tmp_path / "app.tar", "app:1")) as archive:
        (image,) = archive.images
        config, digest = image.variants["amd64"].config, image.descriptor["digest"]
        sources = [(archive, image)]
        assert push.plan_upload(sources, contents()).names == ("docker.io/library/app:1",)
        # Pulled from a registry it has another manifest and the same configuration.
        pulled = nodes.NodeImage(digest="sha256:other", size=1, config=config)
        assert push.plan_upload(sources, contents(app=pulled)).names == ()
        older = nodes.NodeImage(digest="sha256:other", size=1, config="sha256:older")
        assert push.plan_upload(sources, contents(app=older)).names == ("docker.io/library/app:1",)

        base = made.digest(made.layer("base"))
        has_base = nodes.Contents(
            architecture="amd64", pins=True, images={}, blobs=frozenset({base}), used=()
        )
        upload = push.plan_upload(sources, has_base)
        progress: list[int] = []
        data = b"".join(push.stream_archive(upload, progress.append))
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        names = tar.getnames()
        file = tar.extractfile("index.json")
        assert file
        index = json.load(file)["manifests"]
    assert f"blobs/{digest.replace(':', '/')}" in names and f"blobs/{base.replace(':', '/')}" not in names
    image_names = [descriptor["annotations"]["io.containerd.image.name"] for descriptor in index]
    assert image_names == ["docker.io/library/app:1", f"docker.io/library/app@{digest}"]
    assert progress[-1] == upload.size_bytes


def test_image_for_other_architecture_is_rejected_by_name(tmp_path: Path) -> None:
    names = {"io.containerd.image.name": "quay.io/x/y:3"}
    with archives.open_archive(made.write_oci_archive(tmp_path / "arm.tar", names, ("arm64",))) as archive:
        sources = [(archive, image) for image in archive.images]
        assert list(push.architecture_problems(sources, {"a1": "arm64"})) == []
        assert list(push.architecture_problems(sources, {"a1": "arm64", "w1": "amd64", "w2": "amd64"})) == [
            "quay.io/x/y:3 is for arm64, and w1, w2 are amd64"
        ]


def test_pod_images_include_all_containers_and_image_volumes() -> None:
    spec = {
        "initContainers": [{"image": "setup:1"}],
        "containers": [{"image": "nginx"}, {"image": "nginx:latest"}],
        "volumes": [{"name": "v", "image": {"reference": "quay.io/data:2"}}, {"name": "e", "emptyDir": {}}],
    }
    assert save.pod_images([{"spec": spec}, {"spec": {}}]) == (
        "docker.io/library/nginx:latest",
        "docker.io/library/setup:1",
        "quay.io/data:2",
    )


def test_save_picks_one_source_machine_per_architecture() -> None:
    app_image, db_image = (
        nodes.NodeImage(digest="sha256:aa", size=1),
        nodes.NodeImage(digest="sha256:bb", size=1),
    )
    contents_by_node = {
        "w1": contents(app=app_image),
        "w2": contents(app=app_image),
        "a1": contents("arm64", app=app_image, db=db_image),
    }
    app, database, absent = (f"docker.io/library/{name}:1" for name in ("app", "db", "none"))
    selected, missing = save.choose_image_sources((app, database, absent), contents_by_node)
    assert [(source.name, source.architecture, source.machine) for source in selected] == [
        (app, "amd64", "w1"),
        (app, "arm64", "a1"),
        (database, "arm64", "a1"),
    ]
    assert missing == (absent,)


def test_saved_archive_can_be_read_for_push(tmp_path: Path) -> None:
    source = made.write_oci_archive(tmp_path / "in.tar", {"io.containerd.image.name": "quay.io/x/y:3"})
    with archives.open_archive(source) as archive, (tmp_path / "out.tar").open("wb") as file:
        (image,) = archive.images
        digest = str(image.descriptor["digest"])
        writer = save.Writer(file)
        for architecture in ("amd64", "arm64"):
            image_source = save.ImageSource(
                name=image.name, digest=digest, architecture=architecture, machine="w1"
            )
            descriptor = writer.download_image(image_source, archive.blob_chunks)
        writer.finish_archive([descriptor])
    with archives.open_archive(tmp_path / "out.tar") as reopened:
        assert [(image.name, image.variants) for image in reopened.images] == [(image.name, image.variants)]


def test_damaged_layer_fails_image_save(tmp_path: Path) -> None:
    source = made.write_docker_archive(tmp_path / "in.tar", "app:1")
    with archives.open_archive(source) as archive, (tmp_path / "out.tar").open("wb") as file:
        digest = str(archive.images[0].descriptor["digest"])

        def fetch(blob_digest: str) -> Iterator[bytes]:
            for chunk in archive.blob_chunks(blob_digest):
                yield chunk.replace(b"top", b"pot") if blob_digest != digest else chunk

        image_source = save.ImageSource(name="app:1", digest=digest, architecture="amd64", machine="w1")
        with pytest.raises(errors.BundleError, match="arrived damaged"):
            save.Writer(file).download_image(image_source, fetch)


def test_an_invalid_image_name_in_a_pod_is_reported_as_missing() -> None:
    names = save.pod_images([{"spec": {"containers": [{"image": "Nginx"}]}}])
    assert save.choose_image_sources(names, {}) == ((), ("Nginx",))
