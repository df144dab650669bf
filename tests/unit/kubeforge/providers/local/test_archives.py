"""Where the packages of a machine image come from."""

from pathlib import Path

import pytest

from kubeforge.software import apt_sources

SIGNED = "Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg\n"
DEB822 = f"""\
Types: deb
# a comment: with a colon
URIs: http://mirror.example/debian
Suites: bookworm bookworm-updates
Components: main contrib
{SIGNED}
Types: deb
URIs: http://mirror.example/security
Suites: bookworm-security
Components: main
{SIGNED}
Types: deb
URIs: https://other.example/node
Suites: bookworm
Components: main
Signed-By: /usr/share/keyrings/other.gpg

Types: deb-src
URIs: http://mirror.example/debian
Suites: bookworm
Components: main
"""


@pytest.fixture
def debian(tmp_path: Path) -> Path:
    """A Debian 12 computer's /etc."""
    (tmp_path / "etc/apt/sources.list.d").mkdir(parents=True)
    (tmp_path / "etc/os-release").write_text('ID=debian\nVERSION_CODENAME=bookworm\nVERSION_ID="12"\n')
    return tmp_path


def test_image_uses_host_apt_mirror_and_no_third_party_source(debian: Path) -> None:
    (debian / "etc/apt/sources.list.d/debian.sources").write_text(DEB822)
    assert apt_sources.host_sources("bookworm", debian) == (
        apt_sources.Source("http://mirror.example/debian", "bookworm"),
        apt_sources.Source("http://mirror.example/debian", "bookworm-updates"),
        apt_sources.Source("http://mirror.example/security", "bookworm-security"),
    )


def test_other_debian_release_uses_same_apt_mirror(debian: Path) -> None:
    (debian / "etc/apt/sources.list.d/debian.sources").write_text(DEB822)
    assert apt_sources.Source("http://mirror.example/debian", "trixie") in apt_sources.host_sources(
        "trixie", debian
    )


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        pytest.param(
            "deb http://m/debian bookworm main",
            [apt_sources.Source("http://m/debian", "bookworm")],
            id="plain",
        ),
        pytest.param(
            "deb [arch=amd64 trusted=no] http://m/debian bookworm main # why",
            [apt_sources.Source("http://m/debian", "bookworm")],
            id="options",
        ),
        pytest.param(
            "deb [signed-by=/usr/share/keyrings/other.gpg] http://m/x bookworm main", [], id="other-key"
        ),
        pytest.param("deb http://m/docker bookworm stable", [], id="no-main"),
        pytest.param("# deb http://m/debian bookworm main", [], id="comment"),
        pytest.param("deb-src http://m/debian bookworm main", [], id="source"),
        pytest.param("", [], id="empty"),
    ],
)
def test_one_line_apt_sources_are_parsed(line: str, expected: list[apt_sources.Source]) -> None:
    assert apt_sources.parse_one_line([line], apt_sources.DEBIAN) == expected


def test_host_with_other_distribution_provides_no_apt_sources(tmp_path: Path) -> None:
    (tmp_path / "etc/apt").mkdir(parents=True)
    (tmp_path / "etc/os-release").write_text("ID=ubuntu\nVERSION_CODENAME=noble\n")
    (tmp_path / "etc/apt/sources.list").write_text("deb http://archive.ubuntu.com/ubuntu noble main\n")
    assert apt_sources.host_sources("bookworm", tmp_path) == ()


def test_ubuntu_host_mirror_is_used_for_ubuntu_machines(tmp_path: Path) -> None:
    (tmp_path / "etc/apt/sources.list.d").mkdir(parents=True)
    (tmp_path / "etc/os-release").write_text("ID=ubuntu\nVERSION_CODENAME=noble\n")
    (tmp_path / "etc/apt/sources.list.d/ubuntu.sources").write_text(
        "Types: deb\nURIs: http://mirror.example/ubuntu\nSuites: noble noble-backports\n"
        "Components: main universe\nSigned-By: /usr/share/keyrings/ubuntu-archive-keyring.gpg\n"
    )
    assert apt_sources.host_sources("jammy", tmp_path) == (
        apt_sources.Source("http://mirror.example/ubuntu", "jammy"),
    )
    assert apt_sources.host_sources("trixie", tmp_path) == ()


@pytest.mark.parametrize(
    ("release", "machine", "archive"),
    [
        ("jammy", "x86_64", "http://archive.ubuntu.com/ubuntu"),
        ("jammy", "aarch64", "http://ports.ubuntu.com/ubuntu-ports"),
        ("bookworm", "aarch64", "http://deb.debian.org/debian"),
    ],
)
def test_public_apt_archive_matches_host_architecture(release: str, machine: str, archive: str) -> None:
    assert apt_sources.public_sources(release, machine)[0] == apt_sources.Source(archive, release)
