"""What `up --packages` finds and installs, with the real apt and dpkg in a temporary root."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import packages, running_code, updates
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from tests.component.netns import run

_NAMES = ["containerd", "haproxy", "libssl3", "runc", "tzdata"]
_SUITES = {
    "stable": [(name, version) for name in _NAMES for version in (1, 3)],
    "stable-security": [("libssl3", 2), ("haproxy", 3), ("tzdata", 1)],
}


@pytest.fixture(autouse=True)
def outdated_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Version 1 of each package is installed. Each version of containerd needs the same one of runc."""
    for name in ("etc/apt", "var/lib/dpkg", "var/lib/apt/lists/partial", "var/cache/apt", "var/log/apt"):
        (tmp_path / name).mkdir(parents=True)
    dpkg_options = (f"--root={tmp_path}", f"--log={tmp_path}/dpkg.log")
    (tmp_path / "etc/apt/sources.list").write_text(
        "".join(f"deb [trusted=yes arch=all] copy:{tmp_path}/repo {suite} main\n" for suite in _SUITES)
    )
    (tmp_path / "apt.conf").write_text(
        f'Dir "{tmp_path}"; Dir::State::status "{tmp_path}/var/lib/dpkg/status"; APT::Sandbox::User "root";\n'
        + "".join(f'DPkg::Options:: "{option}";\n' for option in dpkg_options)
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path / "var/lib/dpkg"))
    for constant in ("POLICY", "PENDING", "RECORD", "LISTS_LOCK"):
        monkeypatch.setattr(packages, constant, str(tmp_path / constant))
    monkeypatch.setattr(packages, "LISTS", str(tmp_path / "var/lib/apt/lists"))
    monkeypatch.setattr(packages, "_finish_transaction", lambda: os.unlink(packages.PENDING))  # It syncs.
    monkeypatch.setattr(running_code, "is_container", lambda: True)
    for suite, versions in _SUITES.items():
        index = tmp_path / f"repo/dists/{suite}/main/binary-all/Packages"
        index.parent.mkdir(parents=True)
        index.write_text("\n".join(_build_package(tmp_path, *version) for version in versions))
        digest = hashlib.sha256(index.read_bytes()).hexdigest()
        entry = f"{digest} {index.stat().st_size} main/binary-all/Packages"
        (index.parents[2] / "Release").write_text(
            f"Suite: {suite}\nDate: Thu, 01 Jan 2026 00:00:00 UTC\nSHA256:\n {entry}\n"
        )
    run("dpkg", *dpkg_options, "--install", *map(str, tmp_path.glob("repo/*-1.deb")))


def _build_package(root: Path, name: str, version: int) -> str:
    """Returns its entry in the repository's index."""
    control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: test\nDescription: test\n"
    control += f"Depends: runc (>= {version})\n" if name == "containerd" else ""
    source, archive = root / f"{name}-{version}/DEBIAN", root / f"repo/{name}-{version}.deb"
    if not archive.exists():
        source.mkdir(mode=0o755, parents=True)
        (source / "control").write_text(control)
        run("dpkg-deb", "-Znone", "--build", str(source.parent), str(archive))
    content = archive.read_bytes()
    digest = hashlib.sha256(content).hexdigest()
    return f"{control}Filename: ./{archive.name}\nSize: {len(content)}\nSHA256: {digest}\n"


def _update(selection: str, *, check: bool = False) -> dict:
    return updates.run({"selection": selection, "units": [], "refreshes": True}, check)


def _updated() -> list[str]:
    return sorted(name for name, version in packages.installed_versions(_NAMES).items() if version != "1")


@pytest.mark.parametrize(
    ("selection", "expected"),
    [("cluster", ["containerd", "haproxy", "runc"]), ("security", ["haproxy", "libssl3"]), ("all", _NAMES)],
)
def test_selection_installs_what_its_check_has_named(selection: str, expected: list[str]) -> None:
    run("apt-mark", "auto", "runc")
    report = _update(selection, check=True)
    assert report["updates"] == {name: {"old": "1", "new": "3"} for name in expected} and not _updated()
    assert report["waiting"] == {name: name in ("haproxy", "libssl3") for name in _NAMES}
    assert _update(selection)["changed"] and _updated() == expected
    assert not _update(selection, check=True)["changed"]
    assert run("apt-mark", "showauto").split() == ["runc"]


@pytest.mark.parametrize("selection", ["cluster", "all"])
def test_held_package_stays_while_the_others_are_updated(selection: str) -> None:
    run("apt-mark", "hold", "containerd")
    assert _update(selection)["held"] == ["containerd"]
    assert "containerd" not in _updated() and "runc" in _updated()


def test_update_that_needs_a_held_package_is_reported() -> None:
    run("apt-mark", "hold", "runc")
    with pytest.raises(Failure, match=r"containerd : Depends: runc \(>= 3\).*apt-mark showhold"):
        _update("cluster")
    assert not _updated()


def test_missing_mirror_is_reported(tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "repo")
    assert "update failed" in _update("security", check=True)["lists_problem"]


def test_replaced_program_is_found_while_it_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(running_code, "SYSTEM_DIRECTORIES", (str(tmp_path),))
    monkeypatch.setattr(running_code, "SESSION_SERVER", "no such program")  # The tests may run over SSH.
    program = Path(shutil.copy("/bin/cat", tmp_path / "cat"))
    with subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"it runs\n")
        process.stdout.readline()
        assert _update("", check=True)["outdated"] == []
        program.unlink()
        assert _update("", check=True)["outdated"] == ["cat"]
    assert _update("", check=True)["outdated"] == []
