"""An inventory's scheduler plugins become one archive, or one clear error line."""

import zipfile
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.config.scheduler import SchedulerSettings, validate_settings
from kubeforge.software.bundle import scheduler_plugins
from kubeforge.state import local as states

ENTRY = "[kubeforge.scheduler]\nQuiet = quiet:Quiet\n"
QUIET = """
class Quiet:
    def __init__(self, args): pass
    def filter(self, pod, nodes): return ~nodes.has("loud")
"""
PROFILE = {"plugins": {"filter": {"enabled": [{"name": "Quiet"}]}}}


def write_wheel(
    folder: Path, name: str, *, needs: str = "", entry: str = ENTRY, tag: str = "py3-none-any"
) -> str:
    with zipfile.ZipFile(folder / f"{name}-1-{tag}.whl", "w") as file:
        file.writestr(f"{name}.py", QUIET)
        lines = [
            "Metadata-Version: 2.1",
            f"Name: {name}",
            "Version: 1",
            *([f"Requires-Dist: {needs}"] if needs else []),
        ]
        file.writestr(f"{name}-1.dist-info/METADATA", "\n".join(lines) + "\n")
        file.writestr(f"{name}-1.dist-info/entry_points.txt", entry)
    return f"{name}-1-{tag}.whl"


def run(directory: Path, *plugins: str, **config: object) -> states.ClusterState:
    state = states.ClusterState(directory / "state")
    settings = SchedulerSettings(plugins=plugins, config=config)
    scheduler_plugins.run(settings, directory, state, lambda _: None)
    return state


def test_plugin_wheels_are_packed_into_one_reproducible_archive(tmp_path: Path) -> None:
    names = write_wheel(tmp_path, "quiet", needs="numpy>=2"), write_wheel(tmp_path, "helper", entry="")
    state = run(tmp_path, *names, profiles=[PROFILE])
    archive_bytes = state.scheduler_plugins_archive.read_bytes()
    assert set(zipfile.ZipFile(state.scheduler_plugins_archive).namelist()) >= {"quiet.py", "helper.py"}
    assert run(tmp_path, *names).scheduler_plugins_archive.read_bytes() == archive_bytes
    assert not run(tmp_path).scheduler_plugins_archive.exists()


@pytest.mark.parametrize(
    ("package", "complaint"),
    [
        ({"needs": "requests>=2"}, "needs requests>=2, which the scheduler lacks; list its wheel too"),
        ({"entry": ""}, "none of them has an entry point in the group kubeforge.scheduler"),
        ({"tag": "cp311-cp311-linux_x86_64"}, "is not pure Python"),
    ],
)
def test_unusable_scheduler_plugin_package_is_rejected(
    tmp_path: Path, package: dict[str, str], complaint: str
) -> None:
    with pytest.raises(errors.ConfigError) as caught:
        run(tmp_path, write_wheel(tmp_path, "quiet", **package))
    assert complaint in str(caught.value)


def test_scheduler_plugin_path_that_is_no_package_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError, match="is neither a wheel nor a directory with"):
        run(tmp_path, "nothing")


def test_scheduler_config_with_unknown_plugin_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError, match="unknown plugin 'Quiet'"):
        run(tmp_path, profiles=[PROFILE])


def test_misspelled_or_reserved_scheduler_config_keys_are_rejected() -> None:
    by_path = dict(validate_settings(SchedulerSettings(config={"profile": [], "leaderElection": {}})))
    assert "did you mean profiles?" in by_path["config", "profile"]
    assert "valid keys: profiles" in by_path["config", "leaderElection"]
