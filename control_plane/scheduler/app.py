"""Starts kube-scheduler: the health server, leader election and the scheduling loop."""

import asyncio
import contextlib
import importlib
import logging
from pathlib import Path

from control_plane.client import metrics, paused_namespaces
from control_plane.client.config import ConfigError
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.leaderelection import LeaderElectionConfig
from control_plane.client.rest import Client
from control_plane.component_base import app, leader_process, logs, secure_port
from control_plane.component_base.flags import UsageError, Values
from control_plane.lib.clock import Clock, RealClock
from control_plane.scheduler import configz
from control_plane.scheduler.config import Settings, render_config, settings_from_flags
from control_plane.scheduler.extenders import Extenders
from control_plane.scheduler.resource_metrics import PodResources
lazy from control_plane.scheduler.scheduler import Scheduler

log = logging.getLogger(__name__)

NAME = "kube-scheduler"


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs until ``stop``; a lost lease ends the process with exit code 1, as upstream's does."""
    settings = settings_from_flags(values)
    paused_namespaces.stand_ins["pods"] = paused_namespaces.bare_pod
    for warning in settings.warnings:
        log.warning(warning)
    try:
        for extender in settings.extenders:
            extender.client_config().ssl_context()
    except ConfigError as error:
        raise UsageError(str(error)) from error
    async with contextlib.AsyncExitStack() as stack:
        api_client = secure_port.client_from_kubeconfig(
            settings.kubeconfig, "kubeconfig", NAME, values.get_string("master")
        )
        client = await stack.enter_async_context(api_client)
        recorder = EventRecorder(client, next(iter(settings.profiles)))
        leader = leader_process.Leader(client, recorder, _leader_election_config(settings))
        pods = PodResources()
        await secure_port.serve(
            values,
            client,
            settings.kubeconfig,
            stack,
            NAME,
            leader.health_checks,
            profiling=settings.profiling,
            config=configz.render(values, settings),
            figures={PodResources.PATH: pods.collect_metrics},
        )
        app.notify("READY=1")

        async def run_as_leader() -> None:
            # On a starved machine this import can outlast the Lease, so the event loop must keep renewing it.
            await asyncio.to_thread(importlib.import_module, "control_plane.scheduler.scheduler")
            await run_scheduler(client, settings, recorder, pods=pods)

        await app.run_until_stopped(stop, ("lead", lambda: leader.run(run_as_leader)))


def _leader_election_config(settings: Settings) -> LeaderElectionConfig | None:
    if not settings.leader_elect:
        return None
    return LeaderElectionConfig(
        namespace=settings.lease_namespace,
        name=settings.lease_name,
        identity=leader_process.new_holder_identity(),
        lease_duration=settings.lease_duration,
        renew_deadline=settings.renew_deadline,
        retry_period=settings.retry_period,
    )


async def run_scheduler(
    client: Client,
    settings: Settings,
    recorder: EventRecorder,
    clock: Clock | None = None,
    *,
    pods: PodResources | None = None,
) -> None:
    """Schedules pods until cancelled. The caller must be the leader or the only instance.

    ``recorder`` belongs to the first profile. ``pods`` is given the pod cache for its metrics.
    """
    extenders = Extenders(settings.extenders)
    clock = clock or RealClock()
    informers = SharedInformerFactory(client, clock, metrics.informer_metrics_hook(NAME))
    recorders = {name: EventRecorder(client, name) for name in list(settings.profiles)[1:]}
    scheduler = Scheduler(
        client,
        informers,
        recorder,
        clock,
        settings.profiles,
        first_backoff=settings.first_backoff,
        max_backoff=settings.max_backoff,
        max_unschedulable=settings.max_unschedulable,
        extenders=extenders,
        gangs=settings.gangs,
        recorders=recorders,
    )
    if pods is not None:
        pods.pod_lister = scheduler.pod_lister
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(informers.run(), name="informers")
            group.create_task(scheduler.run(), name="scheduler")
            for name, profile_recorder in recorders.items():
                group.create_task(profile_recorder.run(), name=f"events-{name}")
    finally:
        await extenders.close()


async def _write_config_file(values: Values, path: str) -> None:
    text = render_config(values)
    try:
        Path(path).write_text(text)
    except OSError as error:
        raise UsageError(f"cannot write {path} (--write-config-to): {error.strerror}") from error
    log.info("Wrote configuration to %s", path)


def main_loop(values: Values) -> int:
    logs.start(values)
    path = values.get_string("write-config-to")
    if path:
        return app.run(lambda _: _write_config_file(values, path))
    return app.run(lambda stop: serve(values, stop))
