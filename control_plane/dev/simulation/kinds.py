"""Starts a stage runner for each kind that has Stages, as soon as the kind is served."""

import asyncio
import random
from collections.abc import Sequence

from control_plane.client import rest
from control_plane.client.events import EventRecorder
from control_plane.client.informer import SharedInformerFactory
from control_plane.dev.simulation import discovery, stages
from control_plane.dev.simulation.stage_runner import StageRunner
from control_plane.lib.clock import Clock


async def run(
    client: rest.Client,
    informers: SharedInformerFactory,
    rules: Sequence[stages.Stage],
    clock: Clock,
    chances: random.Random,
) -> None:
    """Runs all stage runners until cancelled."""
    recorder = EventRecorder(client, "kwok", clock=clock)
    by_kind: dict[stages.ResourceRef, list[stages.Stage]] = {}
    for rule in rules:
        by_kind.setdefault(rule.spec.resource_ref, []).append(rule)

    async def run_stages_for_kind(reference: stages.ResourceRef, kind_stages: list[stages.Stage]) -> None:
        resource = await discovery.wait_for_resource(client, reference.api_group, reference.kind)
        await StageRunner(client, informers.informer(resource), kind_stages, recorder, clock, chances).run()

    async with asyncio.TaskGroup() as group:
        group.create_task(recorder.run(), name="stage-events")
        for reference, kind_stages in by_kind.items():
            group.create_task(run_stages_for_kind(reference, kind_stages), name=f"stages-{reference.kind}")
