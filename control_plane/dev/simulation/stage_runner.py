"""Applies kwok Stages to the objects of one kind.

Source: kwok pkg/kwok/controllers/stage_controller.go.
"""

import asyncio
import logging
import random
from collections.abc import Mapping, Sequence
from typing import Any, Final

from control_plane.api import errors, meta, yamltext
from control_plane.client import identity, rest
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer
from control_plane.dev.simulation import discovery, stages, template
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_TYPES: Final[Mapping[str, rest.PatchType]] = {
    "json": rest.JSON,
    "merge": rest.MERGE,
    "strategic": rest.STRATEGIC,
}


class StageRunner:
    """Applies each object's matching Stage after its delay, unless the object changes first."""

    def __init__(
        self,
        client: rest.Client,
        informer: Informer,
        rules: Sequence[stages.Stage],
        recorder: EventRecorder,
        clock: Clock,
        chances: random.Random,
    ) -> None:
        self._client = client
        self._informer = informer
        self._stages = rules
        self._event_recorder = recorder
        self._clock = clock
        self._rng = chances
        self._pending_stage_tasks: dict[str, asyncio.Task[None]] = {}

    async def run(self) -> None:
        """Watches the objects and applies Stages until cancelled."""
        async with asyncio.TaskGroup() as group:

            def on_object_changed(obj: meta.Object) -> None:
                self._cancel_pending_stage(obj)
                stage = stages.choose_stage(self._stages, obj, self._rng)
                if stage is not None:
                    task = group.create_task(
                        self._run_stage_after_delay(stage, obj), name=f"stage {stage.name}"
                    )
                    self._pending_stage_tasks[meta.uid_of(obj)] = task

            self._informer.add_handler(
                on_add=on_object_changed,
                on_update=lambda _, new: on_object_changed(new),
                on_delete=self._cancel_pending_stage,
            )
            await asyncio.Event().wait()

    def _cancel_pending_stage(self, obj: meta.Object) -> None:
        previous_task = self._pending_stage_tasks.pop(meta.uid_of(obj), None)
        if previous_task is not None:
            previous_task.cancel()

    async def _run_stage_after_delay(self, stage: stages.Stage, obj: meta.Object) -> None:
        delay = stage.choose_delay_seconds(obj, self._clock.now(), self._rng)
        if delay:
            await self._clock.sleep(delay)
        # From here on, an update of the object (possibly our own) does not cancel this task.
        self._pending_stage_tasks.pop(meta.uid_of(obj), None)
        try:
            await self._execute_steps(stage, obj)
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                log.warning("stage %s of %s was rejected: %s", stage.name, meta.name_of(obj), error)
        except (rest.Unavailable, ValueError) as error:
            log.warning("stage %s of %s: %s", stage.name, meta.name_of(obj), " ".join(str(error).split()))

    async def _execute_steps(self, stage: stages.Stage, obj: meta.Object) -> None:
        name, namespace = meta.name_of(obj), meta.namespace_of(obj)
        for step, nodes in stage.steps:
            if step.event is not None:
                resource = self._informer.resource
                typed_obj = {**obj, "apiVersion": resource.api_version, "kind": resource.kind}
                self._event_recorder.event(typed_obj, step.event.type, step.event.reason, step.event.message)
            if step.finalizers is not None:
                old_finalizers = meta.metadata(obj).get("finalizers") or []
                new_finalizers = stages.apply_finalizer_changes(old_finalizers, step.finalizers)
                if new_finalizers != old_finalizers:
                    change = identity.patch_for(obj, {"metadata": {"finalizers": new_finalizers}})
                    await self._client.patch(self._informer.resource, name, change, namespace)
            if step.delete:
                await self._client.delete(
                    self._informer.resource, name, namespace, grace_period_seconds=0, uid=meta.uid_of(obj)
                )
            if step.patch is not None:
                await self._send_patch_step(
                    step.patch, yamltext.load(template.render(nodes, obj).encode()), obj
                )
            if step.apply is not None:
                await self._send_apply_step(step.apply, yamltext.load(template.render(nodes, obj).encode()))

    async def _send_patch_step(self, patch: stages.Patch, body: Any, obj: meta.Object) -> None:
        patch_type = _TYPES.get(patch.type)
        if patch_type is None:  # Built-in kinds use a strategic merge patch.
            patch_type = rest.STRATEGIC if self._informer.resource.kind in ("Pod", "Node") else rest.MERGE
        await self._client.patch(
            self._informer.resource,
            meta.name_of(obj),
            _nest_under_patch_root(body, patch, patch_type),
            meta.namespace_of(obj),
            patch_type=patch_type,
            subresource=patch.subresource,
        )

    async def _send_apply_step(self, apply_step: stages.Apply, body: meta.Object) -> None:
        resource = await discovery.wait_for_resource(self._client, str(body["apiVersion"]), str(body["kind"]))
        await self._client.patch(
            resource,
            meta.name_of(body),
            body,
            meta.namespace_of(body),
            patch_type=_TYPES.get(apply_step.type, "application/apply-patch+yaml"),
            subresource=apply_step.subresource,
            field_manager="kwok",
            force=apply_step.type in ("apply", ""),
        )


def _nest_under_patch_root(body: Any, patch: stages.Patch, patch_type: rest.PatchType) -> Any:
    if not patch.root:
        return body
    if patch_type == rest.JSON:
        return [{**step, "path": f"/{patch.root}{step['path']}"} for step in body]
    return {patch.root: body}
