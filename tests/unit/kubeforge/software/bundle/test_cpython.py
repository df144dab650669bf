"""Which build of Python a cluster gets, and how its packages are downloaded and unpacked."""

import datetime
import shutil

import msgspec
import pytest

from kubeforge import errors
from kubeforge.config import software
from kubeforge.software.bundle import cache, conda, cpython
from kubeforge.state import local as states
from tests.support import conda_channel
from tests.support.conda_channel import PLACEHOLDER, publish

NOW = datetime.datetime(2027, 1, 9, tzinfo=datetime.UTC)


@pytest.fixture
def channel(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    lock = conda_channel.publish_python(tmp_path / "channel")
    monkeypatch.setattr(cpython, "pinned", lambda architecture: lock)
    return tmp_path / "channel"


@pytest.fixture
def settings(channel):
    return software.SoftwareSettings(conda_mirror=channel.as_uri())


@pytest.fixture
def state(tmp_path, channel):
    state = states.ClusterState(tmp_path / "state")
    cpython.write_locks(state, {"x86_64": cpython.pinned("x86_64")})
    return state


def chosen_openssl(settings, state, **options):
    lock = cpython.choose_locks(settings, state, ["x86_64"], **options)["x86_64"]
    return next(package.version for package in lock.packages if package.name == "openssl")


def test_newer_build_waits_for_the_flag_and_then_stays(channel, settings, state):
    publish(channel, "openssl", "3.6.10")
    publish(channel, "python", "3.16.0")
    assert chosen_openssl(settings, state) == "3.6.5"
    newer = cpython.choose_locks(settings, state, ["x86_64"], updates=True)
    [change] = cpython.describe_changes(state, newer)
    assert change.endswith("for x86_64: openssl 3.6.10")
    assert cpython.write_locks(state, newer) and not cpython.write_locks(state, newer)
    assert chosen_openssl(settings, state) == "3.6.10"
    assert not list(cpython.describe_changes(state, newer))
    assert (
        chosen_openssl(msgspec.structs.replace(settings, air_gap="site.tar"), state, updates=True) == "3.6.5"
    )


def test_release_with_newer_pins_replaces_the_clusters_build(channel, settings, state, monkeypatch):
    publish(channel, "openssl", "3.6.6")
    newer = cpython.newest("x86_64", settings.conda_mirror)
    monkeypatch.setattr(cpython, "pinned", lambda architecture: newer)
    assert chosen_openssl(settings, state) == "3.6.6"


def test_mirror_that_lags_behind_downgrades_nothing(channel, settings, state):
    shutil.rmtree(channel)
    for name, version in {"libstdcxx": "17.1.0", "openssl": "3.6.4", "python": "3.15.1"}.items():
        publish(channel, name, version)
    assert chosen_openssl(settings, state, updates=True) == "3.6.5"


def test_status_asks_the_channel_once_a_day(channel, settings, state):
    def notes(days):
        return list(cpython.update_notes(settings, state, NOW + datetime.timedelta(days)))

    assert notes(0) == []
    publish(channel, "python", "3.15.2")
    assert notes(0) == []
    assert "newer build (python 3.15.2). Roll it out with: kubeforge up --packages" in notes(1)[0]
    shutil.rmtree(channel)
    assert "could not be checked for updates" in notes(2)[0]


def test_damaged_record_is_named(settings, state):
    (state.root / "python.json").write_text("{")
    with pytest.raises(errors.StateError, match=r"python\.json is damaged"):
        chosen_openssl(settings, state)


def test_damaged_download_is_refused_by_name(channel, settings, tmp_path):
    next(channel.glob("*/openssl-*")).write_bytes(b"half")
    with pytest.raises(errors.BundleError, match=r"openssl-3\.6\.5-h0_cp315\.conda has the checksum"):
        cpython.fetch(cpython.pinned("x86_64"), str(channel), cache.Cache(tmp_path / "cache"), print)


def test_unpacking_sets_the_prefix_and_leaves_out_what_services_do_not_need(channel, tmp_path):
    library = b"\0" + PLACEHOLDER + b"/ssl\0end"
    files = {
        "bin/python3.15": library,
        "bin/python3": "python3.15",
        "bin/ld": "/nowhere/ld",
        "lib/python3.15/paths.py": PLACEHOLDER + b"/share",
        "lib/python3.15/test/test_os.py": b"",
    }
    package, tree = publish(channel, "python", "3.15.2", files), tmp_path / "tree"
    conda.unpack({package.file_name: channel / package.path}, tree, "/opt/x")
    assert (tree / "bin/python3").read_bytes() == b"\0/opt/x/ssl".ljust(len(library) - 3, b"\0") + b"end"
    assert (tree / "lib/python3.15/paths.py").read_text() == "/opt/x/share"
    names = {path.name for path in tree.rglob("*") if not path.is_dir()}
    assert names == {"python3.15", "python3", "paths.py", "LICENSE"}
