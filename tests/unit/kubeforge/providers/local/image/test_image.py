"""The machine image's description: its contents, and which changes make it a different image."""

import typing
from pathlib import Path

import msgspec
import pytest

from kubeforge.config import local_machines
from kubeforge.preflight import supported_systems
from kubeforge.providers import interface
from kubeforge.providers.local import image
from kubeforge.software import apt_sources


def test_image_name_depends_on_all_inputs_except_proxy() -> None:
    spec = image.ImageSpec(
        kind="full",
        release="bookworm",
        packages=("a",),
        sources=apt_sources.public_sources("bookworm", "x86_64"),
        script="x",
    )
    changed = [
        msgspec.structs.replace(spec, packages=("a", "b")),
        msgspec.structs.replace(spec, script="y"),
        msgspec.structs.replace(spec, sources=()),
        msgspec.structs.replace(spec, kind="bare"),
    ]
    assert len({spec.name, *(variant.name for variant in changed)}) == 5
    assert msgspec.structs.replace(spec, proxy="http://proxy:3128").name == spec.name


def test_bare_image_omits_packages_that_roles_install() -> None:
    assert not set(image.SERVICE_PACKAGES) & set(image.KINDS["bare"])


def test_unknown_image_kind_is_rejected_with_known_kinds() -> None:
    with pytest.raises(interface.ProvisionError) as caught:
        image.image_spec("tiny", "bookworm")
    assert "full, bare" in caught.value.hint


def test_ubuntu_image_uses_ubuntu_archive_and_keyring(tmp_path: Path) -> None:
    arguments = image.build_command(image.image_spec("full", "noble", root=tmp_path), tmp_path / "script")
    assert "--keyring=/usr/share/keyrings/ubuntu-archive-keyring.gpg" in arguments
    sources = [argument for argument in arguments if argument.startswith("deb ")]
    assert [source.split()[2:] for source in sources] == [
        ["noble", "main", "universe"],
        ["noble-updates", "main", "universe"],
        ["noble-security", "main", "universe"],
    ]


def test_every_selectable_release_is_known_and_supported() -> None:
    selectable = typing.get_args(typing.get_type_hints(local_machines.LocalSettings)["release"])
    assert set(selectable) == set(apt_sources.RELEASES)
    for release in apt_sources.RELEASES.values():
        assert (release.distribution.id, release.version) in supported_systems.RELEASES
