"""`up --packages` respects `apt-mark hold`, with the real apt and dpkg in a temporary root."""

import hashlib
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import packages, updates
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.component.netns import run

_NAMES = ["containerd", "haproxy", "runc"]


@pytest.fixture(autouse=True)
def outdated_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Version 1 of each package is installed. Version 2 of containerd needs version 2 of runc."""
    for name in (
        "repo",
        "etc/apt",
        "var/lib/dpkg",
        "var/lib/apt/lists/partial",
        "var/cache/apt",
        "var/log/apt",
    ):
        (tmp_path / name).mkdir(parents=True)
    dpkg_options = (f"--root={tmp_path}", f"--log={tmp_path}/dpkg.log")
    (tmp_path / "etc/apt/sources.list").write_text(f"deb [trusted=yes] copy:{tmp_path}/repo ./\n")
    (tmp_path / "apt.conf").write_text(
        f'Dir "{tmp_path}"; Dir::State::status "{tmp_path}/var/lib/dpkg/status"; APT::Sandbox::User "root";\n'
        + "".join(f'DPkg::Options:: "{option}";\n' for option in dpkg_options)
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path / "var/lib/dpkg"))
    for constant in ("POLICY", "PENDING", "RECORD", "LISTS_LOCK"):
        monkeypatch.setattr(packages, constant, str(tmp_path / constant))
    index = [_build_package(tmp_path, name, version) for name in _NAMES for version in (1, 2)]
    (tmp_path / "repo/Packages").write_text("\n".join(index))
    run("dpkg", *dpkg_options, "--install", *map(str, tmp_path.glob("repo/*-1.deb")))


def _build_package(root: Path, name: str, version: int) -> str:
    """Returns its entry in the repository's index."""
    control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: test\nDescription: test\n"
    control += f"Depends: runc (>= {version})\n" if name == "containerd" else ""
    source, archive = root / f"{name}-{version}/DEBIAN", root / f"repo/{name}-{version}.deb"
    source.mkdir(mode=0o755, parents=True)
    (source / "control").write_text(control)
    run("dpkg-deb", "--build", str(source.parent), str(archive))
    content = archive.read_bytes()
    digest = hashlib.sha256(content).hexdigest()
    return f"{control}Filename: ./{archive.name}\nSize: {len(content)}\nSHA256: {digest}\n"


def test_held_package_stays_while_the_others_are_updated() -> None:
    run("apt-mark", "hold", "containerd")
    assert sorted(updates.run({"units": []}, False)["updated"]) == ["haproxy", "runc"]
    assert packages.installed_versions(_NAMES) == {"containerd": "1", "haproxy": "2", "runc": "2"}
    assert not updates.run({"units": []}, True)["changed"]


def test_update_that_needs_a_held_package_is_reported() -> None:
    run("apt-mark", "hold", "runc")
    with pytest.raises(Failure, match=r"containerd : Depends: runc \(>= 2\).*apt-mark showhold"):
        updates.run({"units": []}, False)
    assert set(packages.installed_versions(_NAMES).values()) == {"1"}
