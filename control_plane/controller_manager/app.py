"""Starts kube-controller-manager: the health server, leader election and the controllers."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from control_plane import GIT_VERSION
from control_plane.client import metrics
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, leader_process, logs, secure_port
from control_plane.component_base.flags import Values
from control_plane.controller_manager import configz, credentials, fragmentation
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.controllers import CONTROLLERS, cannot_start_reason, is_enabled
from control_plane.controller_manager.options import (
    options_from_flags,
    selected_controllers,
    with_kubeconfig_ca,
)
from control_plane.lib import tasks
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

NAME = "kube-controller-manager"


def validate(values: Values) -> None:
    """Checks the flags and builds the controllers, for ``--validate-only``.

    A process that restarts during a rollout is not the leader, so it would not otherwise notice that its
    controllers cannot start.

    Raises: UsageError.
    """
    options, selection = options_from_flags(values), selected_controllers(values)

    async def build_for_validation() -> None:
        path, clock = values.get_string("kubeconfig"), RealClock()
        async with secure_port.client_from_kubeconfig(
            path, "kubeconfig", NAME, values.get_string("master")
        ) as client:
            _build_controllers(
                ControllerContext(client, SharedInformerFactory(client, clock), clock, options), selection
            )

    asyncio.run(build_for_validation())


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs until ``stop`` is set, then stops the controllers and releases the Lease."""
    options = options_from_flags(values)
    selection = selected_controllers(values)
    await leader_process.serve(
        values,
        stop,
        NAME,
        lambda client: run_controllers(client, selection, with_kubeconfig_ca(options, client.config)),
        config=configz.render(values),
    )


async def run_controllers(
    client: Client,
    selection: tuple[str, ...],
    options: Options,
    *,
    clock: Clock | None = None,
    informers: SharedInformerFactory | None = None,
) -> None:
    """Builds the selected controllers and runs them until cancelled.

    Pass ``informers`` to share caches with other components in the process. The caller must then run them.
    """
    clock = clock or RealClock()
    has_shared_informers = informers is not None
    informers = informers or SharedInformerFactory(
        client, clock, metrics.informer_metrics_hook(NAME), share_pod_parts=True
    )
    context = ControllerContext(client, informers, clock, options)
    runners = _build_controllers(context, selection)
    async with asyncio.TaskGroup() as group:
        if not has_shared_informers:
            group.create_task(informers.run(), name="informers")
        for recorder in context.recorders:
            group.create_task(recorder.run(), name="events")
        for name, runner in runners.items():
            group.create_task(_run_controller(runner), name=name)
            if options.controller_start_interval > 0:
                await clock.sleep(options.controller_start_interval)
        log.info("started %d controllers", len(runners))


def _build_controllers(
    context: ControllerContext, selection: tuple[str, ...]
) -> dict[str, Callable[[], Awaitable[None]]]:
    """The selected controllers that can run, by name."""
    client, clock, options = context.client, context.clock, context.options
    clients: dict[str, Client] = {}

    def context_for_account(account: str) -> ControllerContext:
        """Controllers with the same account share a client, so that they share its tokens."""
        if not account or not options.use_service_account_credentials:
            return context
        if account not in clients:
            agent = f"{NAME}/{GIT_VERSION}/system:serviceaccount:{credentials.NAMESPACE}:{account}"
            tokens = credentials.ServiceAccountTokens(client, account, clock)
            clients[account] = client.with_token_source(tokens, agent)
        return context.for_service_account(account, clients[account])

    runners: dict[str, Callable[[], Awaitable[None]]] = {}
    for name, entry in CONTROLLERS.items():
        if not is_enabled(name, selection):
            log.info("controller %s is disabled", name)
            continue
        reason = cannot_start_reason(name, options)
        if reason:
            log.info("controller %s is not started: %s", name, reason)
            continue
        runners[name] = entry.build(context_for_account(entry.account))
    return runners


async def _run_controller(runner: Callable[[], Awaitable[None]]) -> None:
    await runner()


def main_loop(values: Values) -> int:
    logs.start(values)
    restarter = fragmentation.Restarter()

    async def serve_until_restart(stop: asyncio.Event) -> None:
        watcher = tasks.start_loop("fragmentation", lambda: restarter.stop_when_due(stop))
        try:
            await serve(values, stop)
        finally:
            await tasks.stop(watcher)

    exit_code = app.run(serve_until_restart)
    if not exit_code and not app.has_received_signal():
        restarter.restart_if_due()
    return exit_code
