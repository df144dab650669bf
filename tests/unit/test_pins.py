"""The pins follow kubespray's table, and the manual names the defaults."""

from pathlib import Path

import pytest

from kubeforge.config import software
from scripts import pins

TABLE = {
    "amd64": {version: f"sha256:a{version}" for version in ("2.0.0", "1.10.1", "1.9.11", "1.9.10", "1.9.2")},
    "arm64": {version: f"sha256:b{version}" for version in ("1.10.1", "1.9.10", "1.9.2")},
}


def pinned(checksum="a1.9.2"):
    return software.Pins(default="1.9.2", releases={"1.9.2": {"amd64": checksum, "arm64": "b1.9.2"}})


@pytest.mark.parametrize(
    ("takes_minor", "versions"), [(False, ["1.9.2", "1.9.10"]), (True, ["1.9.2", "1.9.10", "1.10.1"])]
)
def test_newest_release_for_both_architectures_becomes_the_default(takes_minor, versions):
    lines = list(pins.update(found := pinned(), pins.releases_in(TABLE), takes_minor=takes_minor))
    assert (list(found.releases), found.default) == (versions, versions[-1])
    assert found.releases["1.9.10"] == {"amd64": "a1.9.10", "arm64": "b1.9.10"}
    assert any("newer minor version" in line for line in lines) != takes_minor


def test_checksum_that_differs_is_never_replaced():
    with pytest.raises(ValueError, match=r"another checksum for 1\.9\.2"):
        list(pins.update(pinned("other"), pins.releases_in(TABLE), takes_minor=False))


def test_manual_names_the_default_versions():
    page = (Path(__file__).parents[2] / "docs/software.md").read_text()
    assert [item.default for item in software.PINS.values() if item.default not in page] == []
