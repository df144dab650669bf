"""A simulated AWS (a moto server process) that offers Debian's images, and Pulumi's own engine."""

import asyncio
import contextlib
import gc
import inspect
import json
import os
import shutil
import signal
import tempfile
import types
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge.pulumi.aws import cluster as component
from tests.component.cloud_controller_manager.aws_world import AwsServer
from tests.component.kubeforge.cloud import plugin

_ROOT = Path(__file__).parents[4]
#: Builds of Debian 13 and 12, and a third party's image that only looks like one.
NEWEST = {"x86_64": "ami-00000000000000002", "arm64": "ami-00000000000000012"}
_IMAGES = (
    ("ami-00000000000000004", "debian-12-amd64-20261101-1", "x86_64", component.DEBIAN_OWNER, "11"),
    ("ami-00000000000000014", "debian-12-arm64-20261101-1", "arm64", component.DEBIAN_OWNER, "11"),
    ("ami-00000000000000001", "debian-13-amd64-20260101-1", "x86_64", component.DEBIAN_OWNER, "01"),
    (NEWEST["x86_64"], "debian-13-amd64-20260901-1", "x86_64", component.DEBIAN_OWNER, "09"),
    (NEWEST["arm64"], "debian-13-arm64-20260901-1", "arm64", component.DEBIAN_OWNER, "09"),
    ("ami-00000000000000003", "debian-13-amd64-20261001-1", "x86_64", "999999999999", "10"),
)


def _debian_image(identity: str, name: str, architecture: str, owner: str, month: str) -> dict[str, Any]:
    return {
        "ami_id": identity,
        "name": name,
        "architecture": architecture,
        "owner_id": owner,
        "creation_date": f"2026-{month}-01T00:00:00.000Z",
        "description": name,
        "image_location": name,
        "public": True,
        "root_device_name": "/dev/xvda",
        "root_device_type": "ebs",
        "virtualization_type": "hvm",
        "hypervisor": "xen",
    }


def start(directory: Path, *, host: str = "127.0.0.1") -> AwsServer:
    images = directory / "images.json"
    images.write_text(json.dumps([_debian_image(*image) for image in _IMAGES]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MOTO_AMIS_PATH", str(images))
        return AwsServer(directory, host=host)


@pytest.fixture(scope="session")
def debian_aws(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsServer]:
    server = start(tmp_path_factory.mktemp("aws"))
    yield server
    server.stop()


@pytest.fixture
def aws(debian_aws: AwsServer) -> AwsServer:
    """An empty account."""
    urllib.request.urlopen(f"{debian_aws.url}/moto-api/reset", data=b"", timeout=10).close()
    return debian_aws


@contextlib.contextmanager
def engine(
    provider: str, world: plugin.SimulatedCloud, patch: pytest.MonkeyPatch, *, programs: str = ""
) -> Iterator[plugin.Plugin]:
    """The real Pulumi engine, with a simulated cloud instead of its provider (`aws`, `gcp`, `azure-native`).
    Tests are skipped if it is missing.

    PATH has only `programs`, and in particular no ssh, because the simulated machines' addresses belong to
    real hosts.
    """
    executable = shutil.which("pulumi", path=f"{_ROOT / '.cache' / 'bin'}:{os.environ['PATH']}")
    if executable is None:
        pytest.skip("Pulumi's engine is not here: make .cache/bin/pulumi")
    with tempfile.TemporaryDirectory() as home, plugin.serve(world) as provider_plugin:
        own_home = Path(home, "own")
        own_home.mkdir()
        (own_home / "pulumi").symlink_to(executable)
        patch.setenv("PATH", f"{own_home}:{programs}" if programs else str(own_home))
        patch.setenv("PULUMI_DEBUG_PROVIDERS", f"{provider}:{provider_plugin.port}")
        patch.setenv("PULUMI_DISABLE_AUTOMATIC_PLUGIN_ACQUISITION", "true")
        patch.setenv("PULUMI_HOME", home)
        yield provider_plugin
    _clean_up_automation_api()


def _clean_up_automation_api() -> None:
    """Clean up after the Automation API: programs whose engine was killed, and its threads' loops."""
    kinds = {types.CoroutineType, asyncio.SelectorEventLoop}
    for obj in [obj for obj in gc.get_objects() if type(obj) in kinds]:
        if inspect.iscoroutine(obj) and "pulumi" in obj.cr_code.co_filename and not obj.cr_running:
            with contextlib.suppress(Exception):
                obj.close()
        elif isinstance(obj, asyncio.BaseEventLoop) and not obj.is_running():
            obj.close()
    gc.collect()
    gc.freeze()  # the clouds' libraries: millions of objects that would be looked at after every test


def kill_engine(process: int) -> None:
    """Kill the engine that a process runs, as the OOM killer would."""
    children = [
        child
        for children_file in Path(f"/proc/{process}/task").glob("*/children")
        for child in children_file.read_text().split()
        if b"pulumi" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]
    assert len(children) == 1, children
    os.kill(int(children[0]), signal.SIGKILL)
