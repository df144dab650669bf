"""The bundle's wheel and images are reproducible, and its cache is either complete or empty."""

import gzip
import hashlib
import io
import json
import tarfile
import zipfile
from pathlib import Path
from typing import Any

import pytest

from kubeforge.software.bundle import cache, oci, wheel


def test_node_wheel_is_reproducible_and_has_no_admin_host_code(tmp_path: Path) -> None:
    package = wheel.read_node_package()
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    first, second = wheel.write(package, tmp_path / "a"), wheel.write(package, tmp_path / "b")
    assert first.read_bytes() == second.read_bytes()
    with zipfile.ZipFile(first) as archive:
        names = archive.namelist()
        info = f"kubeforge-{package.version}.dist-info"
        scripts = archive.read(f"{info}/entry_points.txt").decode()
        record = archive.read(f"{info}/RECORD").decode()
    assert not [name for name in names if not name.startswith(("control_plane/", info))]
    assert "kube-apiserver = control_plane.programs:kube_apiserver" in scripts
    assert "kubeforge.cli" not in scripts
    assert {line.partition(",")[0] for line in record.splitlines()} == set(names)


def test_oci_image_is_valid_and_reproducible(tmp_path: Path) -> None:
    layer = oci.build_layer(
        [oci.File(path="bin"), oci.File(path="bin/x", data=b"program"), oci.File(path="y", link="bin/x")]
    )
    paths = [tmp_path / "a.tar", tmp_path / "b.tar"]
    for path in paths:
        oci.write_image(path, name="localhost/t:1", arch="aarch64", layers=[layer], config={"Cmd": ["x"]})
    assert paths[0].read_bytes() == paths[1].read_bytes()
    with tarfile.open(paths[0]) as archive:

        def read_member(name: str) -> bytes:
            file = archive.extractfile(name)
            assert file is not None
            return file.read()

        def blob(descriptor: dict[str, Any]) -> bytes:
            data = read_member("blobs/" + descriptor["digest"].replace(":", "/"))
            assert "sha256:" + hashlib.sha256(data).hexdigest() == descriptor["digest"]
            assert len(data) == descriptor["size"]
            return data

        entry = json.loads(read_member("index.json"))["manifests"][0]
        manifest = json.loads(blob(entry))
        config = json.loads(blob(manifest["config"]))
        unpacked = gzip.decompress(blob(manifest["layers"][0]))
    assert entry["annotations"]["io.containerd.image.name"] == "localhost/t:1"
    assert (config["architecture"], config["config"]) == ("arm64", {"Cmd": ["x"]})
    assert config["rootfs"]["diff_ids"] == ["sha256:" + hashlib.sha256(unpacked).hexdigest()]
    with tarfile.open(fileobj=io.BytesIO(unpacked)) as layer_tar:
        assert layer_tar.getnames() == ["bin", "bin/x", "y"]


def test_cache_entry_is_built_once_and_never_left_partial(tmp_path: Path) -> None:
    store = cache.Cache(tmp_path)
    built: list[Path] = []

    def raise_error(directory: Path) -> None:
        (directory / "half").write_text("x")
        raise RuntimeError("interrupted")

    def build(directory: Path) -> None:
        built.append(directory)
        (directory / "whole").write_text("x")

    with pytest.raises(RuntimeError):
        store.get_or_build("kind", {"key": 1}, raise_error)
    assert list((tmp_path / "kind").iterdir()) == []
    entry = store.get_or_build("kind", {"key": 1}, build)
    assert store.get_or_build("kind", {"key": 1}, build) == entry
    assert (len(built), (entry / "whole").read_text()) == (1, "x")
    assert store.get_or_build("kind", {"key": 2}, build) != entry
