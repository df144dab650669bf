"""Starts the cloud provider and the controllers that it supports."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from control_plane.client import paused_namespaces
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.cloud_controller_manager import options, providers
from control_plane.cloud_controller_manager.context import CloudContext, Options
from control_plane.cloud_controller_manager.controllers.node import NodeController
from control_plane.cloud_controller_manager.controllers.node_addresses import NodeAddressController
from control_plane.cloud_controller_manager.controllers.node_lifecycle import NodeLifecycleController
from control_plane.cloud_controller_manager.controllers.route import RouteController
from control_plane.cloud_controller_manager.controllers.service import ServiceController
from control_plane.cloud_controller_manager.interface import Cloud, CloudError, Forbidden
from control_plane.cloud_controller_manager.providers.metal.cloud import MetalCloud
from control_plane.component_base import app, leader_process, logs
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib.clock import RealClock

log = logging.getLogger(__name__)

NAME = "cloud-controller-manager"

type Run = Callable[[], Awaitable[None]]


def validate(values: Values) -> None:
    """Checks the flags for ``--validate-only``, without contacting the cloud.

    Raises: UsageError.
    """
    options.options_from_flags(values)
    options.enabled_controllers(values)


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs until ``stop``. Raises UsageError."""
    settings = options.options_from_flags(values)
    selection = options.enabled_controllers(values)
    paused_namespaces.stand_ins["services"] = paused_namespaces.load_balancer_service
    cloud = providers.create_provider(values.get_string("cloud-provider"), values.get_string("cloud-config"))
    try:
        try:
            await cloud.start()
        except Forbidden as error:
            log.warning(
                "%s; continuing, because new permissions can take up to ten minutes to propagate", error
            )
        await leader_process.serve(
            values, stop, NAME, lambda client: run_controllers(client, cloud, selection, settings)
        )
    except CloudError as error:
        raise UsageError(f"cloud provider {cloud.name}: {error}") from error
    finally:
        await cloud.close()


def build_controllers(context: CloudContext, selection: tuple[str, ...]) -> dict[str, Run]:
    """Builds the enabled controllers that can run, and logs why the others cannot."""
    cloud, settings = context.cloud, context.options
    runners: dict[str, Run] = {}
    problems: dict[str, str] = {}
    unsupported_reason = f"the cloud provider {cloud.name} does not support it"
    if cloud.instances is not None:
        runners["cloud-node-controller"] = NodeController(context, cloud.instances).run
        runners["cloud-node-lifecycle-controller"] = NodeLifecycleController(context, cloud.instances).run
    if isinstance(cloud, MetalCloud) and cloud.node_addresses is not None:
        runners["service-lb-controller"] = NodeAddressController(context, cloud.node_addresses).run
    elif cloud.load_balancers is not None:
        runners["service-lb-controller"] = ServiceController(context, cloud.load_balancers).run
    if not (settings.allocate_node_cidrs and settings.configure_cloud_routes):
        problems["node-route-controller"] = "--allocate-node-cidrs or --configure-cloud-routes is off"
    elif not settings.cluster_cidrs:
        problems["node-route-controller"] = "--cluster-cidr is not set"
    elif cloud.routes is not None:
        runners["node-route-controller"] = RouteController(context, cloud.routes).run
    for name in options.CONTROLLERS:
        if name not in selection:
            runners.pop(name, None)
            log.info("controller %s is disabled", name)
        elif name not in runners:
            log.info("controller %s is not started: %s", name, problems.get(name, unsupported_reason))
    return runners


async def run_controllers(
    client: Client, cloud: Cloud, selection: tuple[str, ...], settings: Options
) -> None:
    """Runs the selected controllers until cancelled."""
    clock = RealClock()
    recorder = EventRecorder(client, NAME, clock=clock)
    informers = SharedInformerFactory(client, clock)
    context = CloudContext(
        client=client, informers=informers, clock=clock, cloud=cloud, options=settings, recorder=recorder
    )
    runners = build_controllers(context, selection)
    async with asyncio.TaskGroup() as group:
        group.create_task(informers.run(), name="informers")
        group.create_task(recorder.run(), name="events")
        for name, runner in runners.items():
            group.create_task(_run_controller(runner), name=name)


async def _run_controller(runner: Run) -> None:
    await runner()


def main_loop(values: Values) -> int:
    logs.start(values)
    return app.run(lambda stop: serve(values, stop))
