"""Entry point of companion-controllers."""

import asyncio
import logging
import socket
import sys
from typing import Final

from control_plane import GIT_VERSION
from control_plane.api.resources import LEASES
from control_plane.client.rest import Client
from control_plane.component_base import app, logs, secure_port
from control_plane.component_base.flag_tables import kube_controller_manager
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.controller_manager import controllers
from control_plane.controller_manager.app import run_controllers
from control_plane.controller_manager.companion.following import LeaderFollower, LocalManager
from control_plane.controller_manager.context import Options
from control_plane.controller_manager.options import selected_controllers
from control_plane.lib.clock import RealClock

log = logging.getLogger(__name__)

NAME: Final = "companion-controllers"
#: Upstream has none of these, except a CSR approver that handles only kubelets' client certificates.
CONTROLLERS: Final = (
    "backup-metrics-controller",
    "certificatesigningrequest-approving-controller",
    "gateway-api-controller",
    "gateway-controller",
    "node-storage-placement-controller",
    "pending-load-balancer-controller",
    "volume-snapshot-controller",
)
#: These have the same values as for the controller manager.
_SHARED_FLAGS: Final = (
    "bind-address",
    "controllers",
    "gateway",
    "kubeconfig",
    "leader-elect",
    "leader-elect-resource-name",
    "leader-elect-resource-namespace",
    "secure-port",
    "use-service-account-credentials",
)
FLAG_SET = FlagSet(
    NAME,
    (
        *(kube_controller_manager.FLAG_SET.flags[name] for name in _SHARED_FLAGS),
        Flag("healthz-bind-address", "string", "127.0.0.1:10266", "address for health checks and metrics"),
    ),
)


def enabled_controllers(values: Values) -> tuple[str, ...]:
    """Returns the companion's controllers that ``--controllers`` enables.

    Raises: UsageError for an unknown controller.
    """
    selection = selected_controllers(values)
    return tuple(name for name in CONTROLLERS if controllers.is_enabled(name, selection))


async def _run_while_leading(values: Values, client: Client, manager: LocalManager) -> None:
    """Raises: UsageError once this machine no longer leads. systemd then starts a standby."""
    options = Options(
        gateway=values.get_string("gateway"),
        use_service_account_credentials=values.get_bool("use-service-account-credentials"),
    )
    name, namespace = (values.get_string(f"leader-elect-resource-{part}") for part in ("name", "namespace"))
    follower = LeaderFollower(
        lambda: client.get(LEASES, name, namespace),
        socket.gethostname(),
        RealClock(),
        manager.runs_controllers,
    )
    if values.get_bool("leader-elect"):
        log.info("waiting until this machine holds the Lease %s/%s", namespace, name)
        await follower.wait_for_leadership()
    async with asyncio.TaskGroup() as group:
        work = group.create_task(run_controllers(client, enabled_controllers(values), options), name="work")
        await (follower.wait_for_loss() if values.get_bool("leader-elect") else asyncio.Event().wait())
        work.cancel()
    raise UsageError(f"this machine no longer holds the Lease {namespace}/{name}")


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs until ``stop`` is set.

    Raises: UsageError.
    """
    kubeconfig = values.get_string("kubeconfig")
    async with secure_port.client_from_kubeconfig(kubeconfig, "kubeconfig", NAME) as client:
        health = HealthServer(name=NAME, flags=values)
        host, _, port = values.get_string("healthz-bind-address").rpartition(":")
        await health.start(host, int(port), None)
        app.notify("READY=1")
        manager = LocalManager(values.get_string("bind-address"), values.get_int("secure-port"))
        try:
            await app.run_until_stopped(
                stop, ("controllers", lambda: _run_while_leading(values, client, manager))
            )
        finally:
            manager.close()
            await health.stop()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, enabled_controllers)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
