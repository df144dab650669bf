"""Runs a component under leader election, with its API client and secure port.

Source: k8s.io/controller-manager/app, cmd/kube-controller-manager/app/controllermanager.go,
k8s.io/client-go/tools/leaderelection/healthzadaptor.go.
"""

import asyncio
import contextlib
import socket
import uuid
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from control_plane import GIT_VERSION
from control_plane.api.meta import Object
from control_plane.client.events import EventRecorder
from control_plane.client.leaderelection import LeaderElectionConfig, LeaderElector, LostLeadership
from control_plane.client.rest import Client
from control_plane.component_base import app, secure_port, serving, sole_instance
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib import tasks

#: The leader's work, which runs until it is cancelled.
type Work = Callable[[Client], Awaitable[None]]
#: Seconds after its lease expires before a leader is reported as unhealthy.
_LEASE_EXPIRY_TOLERANCE_SECONDS: Final = 20.0


def check(values: Values) -> None:
    """Validates the flags from ``flag_tables.common.leader_elected_component_flags``. Raises: UsageError."""
    release = ".".join(GIT_VERSION.removeprefix("v").split(".")[:2])
    for emulated_version in values.get_string_list("emulated-version"):
        if emulated_version.removeprefix("kube=").removeprefix("v") != release:
            raise UsageError(f"--emulated-version {emulated_version} is not supported by KubeForge")
    secure_port.check(values)


def check_lease_timing(values: Values) -> None:
    """Validates the lease flags of a component without a configuration file. Raises: UsageError."""
    if not values.get_bool("leader-elect"):
        return
    if values.get_duration_seconds("leader-elect-lease-duration") <= values.get_duration_seconds(
        "leader-elect-renew-deadline"
    ):
        # Otherwise two instances could be the leader at the same time.
        raise UsageError("--leader-elect-lease-duration must be greater than --leader-elect-renew-deadline")


def without_rivals(config: LeaderElectionConfig, machine_id: str) -> LeaderElectionConfig:
    """Returns the election of a component that runs on one machine. Timings that the user has set stay.

    The identity is the same after each restart, so that a process need not wait for the Lease of one that has
    crashed. Any other candidate waits for as long as the Lease says.
    """
    identity = f"{socket.gethostname()}_{uuid.uuid5(uuid.NAMESPACE_URL, f'{machine_id}/{config.name}')}"
    config = msgspec.structs.replace(config, identity=identity)
    if config != LeaderElectionConfig(namespace=config.namespace, name=config.name, identity=identity):
        return config
    return msgspec.structs.replace(
        config,
        lease_duration=sole_instance.LEASE_SECONDS,
        renew_period=sole_instance.RENEW_SECONDS,
        renew_deadline=sole_instance.RENEW_SECONDS,
    )


class Leader:
    """Runs work while holding a Lease, or immediately if ``config`` is None. It also runs ``recorder``."""

    def __init__(self, client: Client, recorder: EventRecorder, config: LeaderElectionConfig | None) -> None:
        self._recorder = recorder
        if config is not None and (machine_id := sole_instance.machine_id()):
            config = without_rivals(config, machine_id)
        self._elector = LeaderElector(client, config, recorder=recorder) if config is not None else None

    @property
    def health_checks(self) -> dict[str, serving.Check]:
        """The leader election check for /healthz and /readyz."""
        elector = self._elector
        return (
            {}
            if elector is None
            else {"leaderElection": lambda: elector.health_error(_LEASE_EXPIRY_TOLERANCE_SECONDS)}
        )

    async def run(self, work: Callable[[], Awaitable[None]]) -> None:
        """Waits for leadership and runs ``work``.

        Raises: UsageError when the lease was lost.
        """
        events = tasks.start_loop("leader-events", self._recorder.run)
        try:
            if self._elector is None:
                await work()
            else:
                await self._elector.run(work)
        except LostLeadership as error:
            raise UsageError(str(error)) from error
        finally:
            await tasks.stop(events)


def new_holder_identity() -> str:
    """Returns a unique leader election identity for this process."""
    return f"{socket.gethostname()}_{uuid.uuid4()}"


async def serve(
    values: Values, stop: asyncio.Event, name: str, work: Work, *, config: Object | None = None
) -> None:
    """Runs until ``stop`` is set, then stops the work and releases the Lease.

    ``config`` is served at /configz.

    Raises: UsageError: a file cannot be used, or the lease was lost.
    """
    if not values.get_string("kubeconfig"):
        raise UsageError(
            "--kubeconfig is required, because control-plane components have no in-cluster configuration"
        )
    async with contextlib.AsyncExitStack() as stack:
        client = await stack.enter_async_context(
            secure_port.client_from_kubeconfig(
                values.get_string("kubeconfig"), "kubeconfig", name, values.get_string("master")
            )
        )
        leader_context = Leader(client, EventRecorder(client, name), _leader_election_config(values))
        await secure_port.serve(
            values,
            client,
            values.get_string("kubeconfig"),
            stack,
            name,
            leader_context.health_checks,
            profiling=values.get_bool("profiling"),
            config=config,
        )
        app.notify("READY=1")
        await app.run_until_stopped(stop, ("lead", lambda: leader_context.run(lambda: work(client))))


def _leader_election_config(values: Values) -> LeaderElectionConfig | None:
    if not values.get_bool("leader-elect"):
        return None
    return LeaderElectionConfig(
        namespace=values.get_string("leader-elect-resource-namespace"),
        name=values.get_string("leader-elect-resource-name"),
        identity=new_holder_identity(),
        lease_duration=values.get_duration_seconds("leader-elect-lease-duration"),
        renew_deadline=values.get_duration_seconds("leader-elect-renew-deadline"),
        retry_period=values.get_duration_seconds("leader-elect-retry-period"),
    )
