"""The services' archives on a machine are extracted completely or not at all."""

from __future__ import annotations

import gzip
import os
import random

import pytest
from ansible_collections.kubeforge.machine.plugins.action.runtime import pack_archive, split_bundle_into_parts
from ansible_collections.kubeforge.machine.plugins.remote import runtime
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

CONTENT = random.Random(1).randbytes(300_000)


@pytest.fixture
def archive(tmp_path):
    (tmp_path / "tree/__pycache__").mkdir(parents=True)
    (tmp_path / "tree/module.py").write_bytes(CONTENT)
    pack_archive(tmp_path / "tree", tmp_path / "tree.tar.gz")
    return tmp_path / "tree.tar.gz"


def test_services_archive_is_unpacked_into_directory(archive, tmp_path):
    runtime.unpack(str(archive), str(tmp_path / "services/a"), "3.11")
    assert sorted(os.listdir(tmp_path / "services/a")) == ["__pycache__", "module.py"]
    assert (tmp_path / "services/a/module.py").read_bytes() == CONTENT


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        pytest.param(lambda data: data[:-1000], "ended before", id="cut-off"),
        pytest.param(lambda data: data[:-8] + bytes(8), "CRC check failed", id="another-checksum"),
        pytest.param(lambda data: gzip.compress(CONTENT), "tar: ", id="no-tar"),
    ],
)
def test_damaged_services_archive_is_reported_and_leaves_no_files(archive, tmp_path, spoil, cause):
    archive.write_bytes(spoil(archive.read_bytes()))
    with pytest.raises(Failure, match=f"the services cannot be unpacked in .*{cause}"):
        runtime.unpack(str(archive), str(tmp_path / "services/a"), "3.11")
    assert os.listdir(tmp_path / "services") == []


def test_omitted_package_changes_only_the_archive_of_the_dependencies(tmp_path):
    checksums = {f"wheels/{name}-1.whl": "0" for name in ("kubeforge", "numpy", "numpy_extras")}
    whole, smaller = (
        split_bundle_into_parts(tmp_path, checksums, "3.11", "/opt", omitted) for omitted in ([], ["numpy"])
    )
    assert [path.name for path in smaller["packages"].wheels] == ["numpy_extras-1.whl"]
    assert smaller["packages"].digest != whole["packages"].digest
    assert smaller["services"].digest == whole["services"].digest
