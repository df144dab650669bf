"""Runs the steps of a rehearsal, and speaks `control_plane.lib.rehearsal_protocol` on stdin and stdout."""

import asyncio
import logging
import os
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn, cast

import msgspec

from control_plane.api import errors, meta, scheme, v1
from control_plane.api.resources import GroupVersionResource
from control_plane.apiserver.storage.encryption import transformer
from control_plane.apiserver.storage.interface import Entry
from control_plane.client.informer import SharedInformerFactory
from control_plane.component_base.flags import UsageError
from control_plane.dev.rehearsal import activity, changes, components, datastore, isolation, kubelets, updates
from control_plane.dev.rehearsal.findings import Findings, RehearsalError, object_display_name
from control_plane.lib import rehearsal_protocol as protocol

_CLOCK_STEPS: Final = (0, 2, 20, 20, 20, 20)
"""Seconds. The longest delay is that of the pod garbage collector, which acts after a minute."""
_PROGRESS_SECONDS: Final = 5.0
_STARTUP_SECONDS: Final = 120.0
_PAGE_SIZE: Final = 500
_NEEDED_BY_CONTROLLERS: Final = frozenset(
    {
        *(
            "controllerrevisions",
            "jobs",
            "namespaces",
            "nodes",
            "persistentvolumeclaims",
            "persistentvolumes",
        ),
        *("pods", "replicasets", "serviceaccounts", "services"),
    }
)
"""If the copy lacks one of these objects, controllers would act on its absence."""


def _send_message(message: protocol.Message) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def _send_progress(text: str) -> None:
    _send_message(protocol.Message(progress=text))


def _with_progress[Item](items: Sequence[Item], text: str) -> Iterator[Item]:
    _send_progress(text)
    reported_at = time.monotonic()
    for number, item in enumerate(items):
        if time.monotonic() - reported_at > _PROGRESS_SECONDS:
            reported_at = time.monotonic()
            _send_progress(f"{text}: {number:,} of {len(items):,}")
        yield item


class _Rehearsal:
    """One run on a loaded copy."""

    def __init__(
        self,
        request: protocol.Request,
        copy: components.ClusterCopy,
        contents: datastore.Contents,
        findings: Findings,
    ) -> None:
        self._request, self._cluster_copy, self._snapshot_contents, self._findings = (
            request,
            copy,
            contents,
            findings,
        )
        self._store = copy.api_server.store

    async def run(self, selector: activity.IdleSelector, now: datetime) -> NoReturn:
        """Sends the report and exits, because an orderly shutdown would only cost time."""
        api = self._cluster_copy.api_server
        _send_progress(f"starting the API server with {len(self._snapshot_contents.loaded_keys):,} objects")
        async with asyncio.TaskGroup() as group:
            group.create_task(api.run(asyncio.Event()), name="kube-apiserver")
            await api.serving_event.wait()
            old_entries = self._stored_entries()
            await self._report_unserved_objects(old_entries)
            if self._request.only_serves:
                served = await self._list_everything()
                report = protocol.Report(objects=served, pods=0, findings=self._findings.to_tuple())
                _send_and_exit(protocol.Message(report=report))
            try:
                await asyncio.wait_for(api.post_start_hooks.all_finished_event.wait(), _STARTUP_SECONDS)
            except TimeoutError:
                self._findings.add("destructive", "the API server would not become ready with these objects")
            self._report_external_servers()
            await self._check_object_updates(old_entries)
            self._check_kubelets()
            pods = self._store.count("pods")
            await self._run_controllers(group, selector, now)
            changes.report_differences(
                old_entries,
                self._stored_entries(),
                self._cluster_copy.activity_tracker.writes_by_uid,
                self._findings,
            )
            report = protocol.Report(objects=len(old_entries), pods=pods, findings=self._findings.to_tuple())
            _send_and_exit(protocol.Message(report=report))

    def _stored_resources(self) -> list[scheme.Resource]:
        """Returns one version of each stored resource, preferably its storage version."""
        served_resources = sorted(
            self._cluster_copy.api_server.registries.catalog.served_resources(),
            key=lambda item: not item.needs_conversion,
        )
        return list({item.storage_prefix: item for item in served_resources if item.is_stored}.values())

    def _stored_entries(self) -> dict[str, Entry]:
        prefixes = (resource.storage_prefix for resource in self._stored_resources())
        return {entry.key: entry for prefix in prefixes for entry in self._store.scan(prefix)}

    async def _report_unserved_objects(self, served_entries: dict[str, Entry]) -> None:
        """Reports the loaded objects that the server does not serve, and removes the unreadable ones."""
        served_resources = {(resource.group, resource.resource) for resource in self._stored_resources()}
        for key in self._snapshot_contents.loaded_keys:
            if key in served_entries:
                continue
            name = self._snapshot_contents.record_omitted(key)
            if transformer.group_resource_of(key) not in served_resources:
                self._findings.add("not-rehearsed", "stored objects of APIs that are not served", name)
                continue
            self._findings.add("destructive", "cannot be read", name)
            # It would make every list of its resource fail.
            stored_value, _ = await self._cluster_copy.backend.get(key)
            if stored_value is not None:
                await self._cluster_copy.backend.delete(key, stored_value.revision)

    async def _list_everything(self) -> int:
        """Requests all objects as a client would, and returns how many of the snapshot's have arrived.

        At a low priority, a timeout would prove nothing.
        """
        await self._cluster_copy.api_server.post_start_hooks.all_finished_event.wait()
        client, loaded, served = (
            self._cluster_copy.admin_client(),
            set(self._snapshot_contents.loaded_keys),
            0,
        )
        for item in self._stored_resources():
            resource = GroupVersionResource(
                item.group, item.version, item.resource, item.kind, item.namespaced
            )
            try:
                page = await client.list(resource, limit=_PAGE_SIZE)
                listed = set(map(meta.key_of, page.items))
                while page.continue_token:
                    page = await client.list(resource, limit=_PAGE_SIZE, continue_token=page.continue_token)
                    listed.update(map(meta.key_of, page.items))
            except errors.StatusError as error:
                severity: protocol.Severity = "destructive" if error.code == 500 else "not-rehearsed"
                self._findings.add(severity, "resources that cannot be listed", item.group_resource)
                continue
            for entry in (entry for entry in self._store.scan(item.storage_prefix) if entry.key in loaded):
                if meta.ObjectKey(entry.namespace, entry.name) in listed:
                    served += 1
                else:
                    self._findings.add(
                        "destructive", "missing from lists", entry.key.removeprefix("/registry/")
                    )
        return served

    def _report_external_servers(self) -> None:
        """Reports the objects whose effect depends on a server that the copy cannot reach."""
        for prefix, text in (
            ("mutatingwebhookconfigurations", "admission webhooks"),
            ("validatingwebhookconfigurations", "admission webhooks"),
            ("horizontalpodautoscalers", "autoscaling, which needs metrics"),
        ):
            for entry in self._store.scan(prefix):
                self._findings.add("not-rehearsed", text, object_display_name(entry.decode()))
        for entry in self._store.scan("apiregistration.k8s.io/apiservices"):
            if (entry.decode().get("spec") or {}).get("service"):
                self._findings.add("not-rehearsed", "aggregated APIs", object_display_name(entry.decode()))
        for name in self._snapshot_contents.webhook_conversion_crds:
            self._findings.add("not-rehearsed", "conversion webhooks", f"CustomResourceDefinition {name}")

    async def _check_object_updates(self, old_entries: dict[str, Entry]) -> None:
        client = self._cluster_copy.admin_client()
        stored_entries = [
            (resource, entry)
            for resource in self._stored_resources()
            for entry in self._store.scan(resource.storage_prefix)
            if entry.key in old_entries
        ]
        for resource, entry in _with_progress(stored_entries, "checking that objects can be updated"):
            await updates.check(client, resource, entry, self._snapshot_contents, self._findings)

    def _check_kubelets(self) -> None:
        pods: dict[str, list[Entry]] = defaultdict(list)
        for entry in self._store.scan("pods"):
            pods[entry.fields.get("spec.nodeName", "")].append(entry)
        for node in _with_progress(self._store.scan("minions"), "checking the pods of each node"):
            node_pods = [cast(v1.Pod, entry.decode()) for entry in pods[node.name]]
            kubelets.check(cast(v1.Node, node.decode()), node_pods, self._request, self._findings)

    async def _run_controllers(
        self, group: asyncio.TaskGroup, selector: activity.IdleSelector, now: datetime
    ) -> None:
        tracker = self._cluster_copy.activity_tracker
        tracker.omitted_objects = self._snapshot_contents.omitted_objects
        if missing_resources := _NEEDED_BY_CONTROLLERS & {
            resource for resource, _ in tracker.omitted_objects
        }:
            text = (
                "the controllers and the scheduler, because the "
                f"copy lacks {', '.join(sorted(missing_resources))}"
            )
            self._findings.add("not-rehearsed", text)
            return
        clock = activity.StoppedClock(now)
        informers = SharedInformerFactory(self._cluster_copy.admin_client(), clock)

        async def run(runner: components.Runner) -> None:
            await runner()

        for runner in (*self._cluster_copy.build_controllers(informers, clock), informers.run):
            group.create_task(run(runner))
        try:
            async with asyncio.timeout(protocol.MAX_CONTROLLER_SECONDS):
                for seconds in _with_progress(_CLOCK_STEPS, "running the controllers and the scheduler"):
                    await informers.wait_for_sync()
                    await clock.advance(seconds)
                    await tracker.wait_until_idle(selector, lambda: self._cluster_copy.backend.table.revision)
        except TimeoutError:
            minutes = protocol.MAX_CONTROLLER_SECONDS / 60
            text = f"the controllers were still busy after {minutes:.0f} minutes, so they may do more"
            self._findings.add("destructive", text)
        for (writer, method, path), error in tracker.rejected_writes.items():
            self._findings.add("change", f"requests of {writer} would fail ({error})", f"{method} {path}")
        for controller, error, key in tracker.reconciler_crashes:
            self._findings.add("destructive", f"{controller} would fail to reconcile this ({error})", key)


async def _run_rehearsal(directory: Path, selector: activity.IdleSelector) -> NoReturn:
    stdin = sys.stdin.buffer
    request = msgspec.json.decode(stdin.readline(), type=protocol.Request)
    cluster_copy = components.ClusterCopy(request, directory)
    logging.getLogger().addHandler(cluster_copy.activity_tracker)
    isolation.deny_network_and_file_writes()
    _send_progress("waiting for the snapshot")
    header = msgspec.json.decode(stdin.readline(), type=protocol.SnapshotHeader)
    findings = Findings()
    with datastore.read_snapshot(header, stdin) as entries:
        _send_progress("loading the snapshot")
        contents = datastore.load(entries, request, cluster_copy.backend, findings)
    await _Rehearsal(request, cluster_copy, contents, findings).run(
        selector, datetime.fromtimestamp(header.time, UTC)
    )


def _send_and_exit(message: protocol.Message) -> NoReturn:
    try:
        _send_message(message)
    finally:
        os._exit(1 if message.error else 0)


def _describe_failure(error: BaseException) -> str:
    """Describes a failure. An unexpected error's message is omitted, because it could quote a Secret."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, RehearsalError | UsageError | ImportError):
        return str(error)
    if isinstance(error, MemoryError):
        return "this computer has too little memory"
    frames = traceback.extract_tb(error.__traceback__)[-3:]
    stack_text = " < ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in reversed(frames))
    return f"unexpected {type(error).__name__} at {stack_text}"


def main(directory: Path) -> NoReturn:
    """Runs one rehearsal. ``directory`` is an empty one that the caller removes."""
    isolation.forbid_core_dumps()
    # With a handler, logging does not fall back to stderr.
    logging.getLogger().addHandler(logging.NullHandler())
    selector = activity.IdleSelector()
    try:
        asyncio.SelectorEventLoop(selector).run_until_complete(_run_rehearsal(directory, selector))
    except Exception as error:
        _send_and_exit(protocol.Message(error=_describe_failure(error)))
