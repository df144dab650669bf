"""Archives as docker, podman and others write them."""

import gzip
import shutil
import subprocess
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.images import archives, references
from tests.unit.kubeforge.images import made


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("nginx", "docker.io/library/nginx:latest"),
        ("nginx:1.27", "docker.io/library/nginx:1.27"),
        ("team/app", "docker.io/team/app:latest"),
        ("index.docker.io/nginx", "docker.io/library/nginx:latest"),
        ("localhost/app:1", "localhost/app:1"),
        ("registry.example.com:5000/app", "registry.example.com:5000/app:latest"),
        (f"quay.io/a/b:1@sha256:{'a' * 64}", f"quay.io/a/b@sha256:{'a' * 64}"),
    ],
)
def test_image_names_are_normalized_like_containerd(written: str, meant: str) -> None:
    assert references.fully_qualify_image_name(written) == meant


@pytest.mark.parametrize("written", ["", "Nginx", "a b", "app:", "../app", "app@sha256:12", "app\n"])
def test_invalid_image_name_is_rejected(written: str) -> None:
    with pytest.raises(ValueError, match="not a valid image name"):
        references.fully_qualify_image_name(written)


@pytest.mark.parametrize("packed", [False, True])
def test_docker_archive_layers_match_image_config(tmp_path: Path, packed: bool) -> None:
    path = made.write_docker_archive(tmp_path / "app.tar", "shop/app:1", "app", packed=packed)
    with archives.open_archive(path) as archive:
        assert [image.name for image in archive.images] == [
            "docker.io/shop/app:1",
            "docker.io/library/app:latest",
        ]
        (variant,) = archive.images[0].variants.values()
        for blob in variant.blobs:  # each is what its digest says
            data = b"".join(archive.blob_chunks(blob.digest))
            assert (made.digest(data), len(data)) == blob
    layers = {made.digest(made.layer("base")), made.digest(made.layer("top"))}
    assert (layers <= {blob.digest for blob in variant.blobs}) is not packed


@pytest.mark.parametrize("program", ["gzip", "xz", "bzip2", "zstd"])
def test_compressed_archive_is_read(tmp_path: Path, program: str) -> None:
    if shutil.which(program) is None:
        pytest.skip(f"there is no {program}")
    uncompressed = made.write_docker_archive(tmp_path / "app.tar", "app:1")
    packed = tmp_path / "app.packed"
    packed.write_bytes(subprocess.run([program, "-c", uncompressed], check=True, capture_output=True).stdout)
    with archives.open_archive(packed) as archive:
        assert [image.name for image in archive.images] == ["docker.io/library/app:1"]


def test_oci_index_lists_only_architectures_with_blobs_present(tmp_path: Path) -> None:
    names = {"org.opencontainers.image.ref.name": "quay.io/x/y:3"}
    with archives.open_archive(made.write_oci_archive(tmp_path / "both.tar", names)) as archive:
        assert set(archive.images[0].variants) == {"amd64", "arm64"}
    with archives.open_archive(
        made.write_oci_archive(tmp_path / "one.tar", names, without="arm64")
    ) as archive:
        assert set(archive.images[0].variants) == {"amd64"}


def test_unnamed_image_gets_name_from_argument(tmp_path: Path) -> None:
    path = made.write_oci_archive(tmp_path / "x.tar", {"org.opencontainers.image.ref.name": "3"})
    with pytest.raises(errors.BundleError, match="no name"), archives.open_archive(path):
        pass
    with archives.open_archive(path, "x/y:3") as archive:
        assert [image.name for image in archive.images] == ["docker.io/x/y:3"]


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"", "not an image archive"),
        (b"all:\n  vars: {}\n", "not an image archive"),
        (made.tar({"etc/motd": b"hello"}), "neither index.json nor manifest.json"),
        (made.tar({"manifest.json": b"[{}]"}), "is missing"),
        (made.tar({"manifest.json": b"{"}), "not an image archive"),
        (made.tar({"index.json": b"[]"}), "not an image archive"),
        (gzip.compress(made.tar({"etc/motd": b"hello"}), mtime=0)[:-9], "ended before"),
    ],
)
def test_non_archive_file_gives_one_line_error(tmp_path: Path, data: bytes, why: str) -> None:
    path = tmp_path / "other"
    path.write_bytes(data)
    with pytest.raises(errors.BundleError, match=why), archives.open_archive(path):
        pass


def test_directory_or_missing_archive_is_reported(tmp_path: Path) -> None:
    with pytest.raises(errors.BundleError, match="is a directory"), archives.open_archive(tmp_path):
        pass
    with (
        pytest.raises(errors.BundleError, match="No such file"),
        archives.open_archive(tmp_path / "none.tar"),
    ):
        pass
