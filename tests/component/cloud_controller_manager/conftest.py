"""The real cloud-controller-manager between a real API server and a simulated cloud."""

import asyncio
import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, GroupVersionResource
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.component.cloud_controller_manager.aws_world import CLUSTER, AwsServer, SimulatedAws
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support.waiting import poll_interval

if TYPE_CHECKING:  # the descriptions of clouds' interfaces are large: loaded by those who need them
    from tests.component.cloud_controller_manager.azure_world import SimulatedAzure
    from tests.component.cloud_controller_manager.gcp_world import SimulatedGcp

_ROOT = Path(__file__).parents[3]
_SECONDS = 60.0


@pytest.fixture(scope="session")
def aws(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsServer]:
    server = AwsServer(tmp_path_factory.mktemp("aws"))
    yield server
    server.stop()


class Cloud:
    """What a test sees of one cluster in the cloud."""

    def __init__(self, world: Any, client: Client, log: Path) -> None:
        self.world = world
        self.client = client
        self._log = log

    async def eventually(self, check: Callable[[], Any], what: str) -> Any:
        """The first true result of ``check``, which may be a coroutine function."""
        started = time.monotonic()
        while True:
            result = check()
            if isinstance(result, Awaitable):
                result = await result
            if result:
                return result
            if time.monotonic() > started + _SECONDS:
                raise AssertionError(f"{what}: did not happen\n{self._log.read_text()[-3000:]}")
            await asyncio.sleep(poll_interval(started, 0.05))

    async def wait_for_object(
        self,
        resource: GroupVersionResource,
        name: str,
        check: Callable[[Object | None], Any],
        namespace: str = "",
    ) -> Any:
        """Waits for a true result of ``check`` on the object (None if absent), and returns it."""

        async def check_object() -> Any:
            try:
                obj: Object | None = await self.client.get(resource, name, namespace)
            except StatusError as error:
                if error.code != 404:
                    raise
                obj = None
            return check(obj)

        return await self.eventually(check_object, f"{resource.resource} {name}")

    async def event_reasons(self, kind: str) -> set[str]:
        """Reasons of the events about objects of a kind."""
        items = (await self.client.list(EVENTS)).items
        return {str(item["reason"]) for item in items if item["involvedObject"]["kind"] == kind}


@contextlib.contextmanager
def controllers(
    launcher: Any,  # noqa: F811
    directory: Path,
    provider: str,
    config: Path,
    environment: dict[str, str],
) -> Iterator[Path]:
    """Starts a new cluster without nodes and a cloud's controllers, and provides the kubeconfig."""
    server = launcher()
    log = directory / "ccm.log"
    kubeconfig: Path = server.kubeconfig("system:cloud-controller-manager", "system:masters")
    command = [
        *(sys.executable, "-m", "control_plane.cloud_controller_manager"),
        *(f"--kubeconfig={kubeconfig}", "--secure-port=0", f"--cluster-name={CLUSTER}"),
        *(f"--cloud-provider={provider}", f"--cloud-config={config}", "--node-monitor-period=200ms"),
        *(
            "--cluster-cidr=10.244.0.0/16",
            "--allocate-node-cidrs=true",
            "--route-reconciliation-period=200ms",
        ),
    ]
    with log.open("ab") as file:
        process = subprocess.Popen(command, cwd=_ROOT, stdout=file, stderr=file, env=environment)
    try:
        yield kubeconfig
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0, log.read_text()
    finally:
        if process.poll() is None:
            process.kill()
            process.wait(60)
        server.stop()


@pytest.fixture
def manager(aws: AwsServer, launcher: Any, tmp_path: Path) -> Iterator[tuple[SimulatedAws, Path]]:  # noqa: F811
    world = SimulatedAws(aws, tmp_path)
    with controllers(launcher, tmp_path, "aws", world.config, world.environment) as kubeconfig:
        yield world, kubeconfig


@pytest.fixture
async def cloud(manager: tuple[SimulatedAws, Path], tmp_path: Path) -> AsyncIterator[Cloud]:
    world, kubeconfig = manager
    async with Client(load_kubeconfig(str(kubeconfig))) as client:
        yield Cloud(world, client, tmp_path / "ccm.log")


def _start_without_permissions(world: Any) -> Any:
    """Controllers start before their permissions take effect, as in a cluster's first minutes."""
    world.unknown_rights = 1
    return world


@pytest.fixture
def gcp_manager(launcher: Any, tmp_path: Path) -> Iterator[tuple[SimulatedGcp, Path]]:  # noqa: F811
    from tests.component.cloud_controller_manager.gcp_world import SimulatedGcp

    with (
        _start_without_permissions(SimulatedGcp(tmp_path, CLUSTER)) as world,
        controllers(launcher, tmp_path, "gcp", world.config, world.environment) as kubeconfig,
    ):
        yield world, kubeconfig
    assert world.problems == []


@pytest.fixture
async def gcp(gcp_manager: tuple[SimulatedGcp, Path], tmp_path: Path) -> AsyncIterator[Cloud]:
    world, kubeconfig = gcp_manager
    async with Client(load_kubeconfig(str(kubeconfig))) as client:
        yield Cloud(world, client, tmp_path / "ccm.log")


@pytest.fixture
def azure_manager(launcher: Any, tmp_path: Path) -> Iterator[tuple[SimulatedAzure, Path]]:  # noqa: F811
    from tests.component.cloud_controller_manager.azure_world import SimulatedAzure

    with (
        _start_without_permissions(SimulatedAzure(tmp_path, CLUSTER)) as world,
        controllers(launcher, tmp_path, "azure", world.config, world.environment) as kubeconfig,
    ):
        yield world, kubeconfig
    assert world.problems == []


@pytest.fixture
async def azure(azure_manager: tuple[SimulatedAzure, Path], tmp_path: Path) -> AsyncIterator[Cloud]:
    world, kubeconfig = azure_manager
    async with Client(load_kubeconfig(str(kubeconfig))) as client:
        yield Cloud(world, client, tmp_path / "ccm.log")
