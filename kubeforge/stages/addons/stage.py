"""The stage that reconciles the cluster's add-ons with the settings, one at a time.

Progress is recorded in the cluster before and after each change (`applied_records`), so any admin host can
finish an interrupted run.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import is_deleting
from control_plane.api.resources import NAMESPACES
from control_plane.client import rest
from kubeforge import errors
from kubeforge.stages.addons import applied_records as notes
from kubeforge.stages.addons import (
    dry_run,
    helm_commands,
    kinds,
    manifest_rollout,
    objects,
    pruning,
    release_secrets,
    server_side_apply,
    sources,
    upgrade_policy,
    waiting,
)
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
_POLL = 1.0
_UNINSTALL_SECONDS = 300.0
_NAMESPACE_SECONDS = 60.0


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The changes that were made. `notes` warn about objects that were kept."""

    changes: tuple[server_side_apply.Change, ...] = ()
    notes: tuple[str, ...] = ()


def has_records(state: states.ClusterState) -> bool:
    """Return whether the cluster has records of applied add-ons. Raises: errors.VerifyError."""

    async def look() -> bool:
        async with admin_client.client(state) as api:
            return bool(await notes.read(api))

    with translate_api_errors():
        return asyncio.run(look())


def plan(
    addons: Sequence[sources.Addon], state: states.ClusterState
) -> list[tuple[str, server_side_apply.Change]]:
    """Return what `run` would change in each add-on.

    Raises: errors.VerifyError if the API is unavailable.
    """

    async def work() -> list[tuple[str, server_side_apply.Change]]:
        async with admin_client.client(state) as api:
            return await dry_run.changes(api, helm_commands.Helm(state.super_kubeconfig), addons)

    with translate_api_errors():
        return asyncio.run(work())


def run(addons: Sequence[sources.Addon], state: states.ClusterState, progress: Progress) -> Result:
    """Apply what is listed and remove what no longer is.

    Raises: errors.VerifyError naming the add-on, the object and the reason.
    """

    async def work() -> Result:
        async with admin_client.client(state) as api:
            return await _Run(api, helm_commands.Helm(state.super_kubeconfig), addons, progress).all()

    with translate_api_errors():
        return asyncio.run(work())


@contextlib.contextmanager
def translate_api_errors() -> Iterator[None]:
    """Turn errors of the API into errors.VerifyError."""
    try:
        yield
    except rest.Unavailable as error:
        raise errors.VerifyError(
            f"add-ons: the API is unavailable: {admin_client.reason(error)}", hint="see: kubeforge status"
        ) from error
    except api_errors.StatusError as error:
        raise errors.VerifyError(
            f"add-ons: the API rejected a request: {server_side_apply.error_message(error)}",
            hint="see: kubeforge logs -u kube-apiserver",
        ) from error


class _Run:
    def __init__(
        self, api: rest.Client, helm: helm_commands.Helm, addons: Sequence[sources.Addon], progress: Progress
    ) -> None:
        self._api = api
        self._helm = helm
        self._addons = addons
        self._progress = progress
        self._served = kinds.Kinds(api)
        self._changes: list[server_side_apply.Change] = []
        self._said: list[str] = []
        #: Objects created by any add-on. A shared namespace is deleted with the last add-on that uses it.
        self._ours: set[objects.Key] = set()

    async def all(self) -> Result:
        noted = await notes.read(self._api)
        self._ours = {key for note in noted.values() for key in note.objects}
        listed = {addon.name for addon in self._addons}
        done: list[tuple[notes.AppliedRecord, notes.AppliedRecord]] = []
        for place, addon in enumerate(self._addons):
            done.append(await self._apply(addon, place, noted.get(addon.name)))
        # Prune last, because objects may have moved between add-ons.
        kept = [key for _, after in done for key in after.objects]
        for stored, after in done:
            await self._drop(after.name, [key for key in stored.objects if key not in kept])
            if after != stored:
                await notes.write(self._api, after)
        for name in reversed([name for name in noted if name not in listed]):
            await self._remove(noted[name], kept)
            await notes.forget(self._api, name)
        return Result(changes=tuple(self._changes), notes=tuple(self._said))

    async def _apply(
        self, addon: sources.Addon, place: int, before: notes.AppliedRecord | None
    ) -> tuple[notes.AppliedRecord, notes.AppliedRecord]:
        """Apply an add-on, and return its records for before and after pruning."""

        def tell(text: str) -> None:
            self._progress(addon.name, text)

        namespace = addon.settings.namespace
        space = objects.Key(*objects.NAMESPACE, "", namespace)
        note = before or notes.AppliedRecord(name=addon.name, source=addon.settings.source)
        if upgrade_policy.needs_reinstall(addon, note) and before is not None:
            await self._remove(note, [space])
            stays = tuple(key for key in note.objects if key == space)
            note = notes.AppliedRecord(name=addon.name, source=addon.settings.source, objects=stays)
        note = msgspec.structs.replace(note, place=place, namespace=namespace, source=addon.settings.source)
        made = (space,) if namespace and await self._make(space, note) else ()
        if addon.chart:
            note = msgspec.structs.replace(note, objects=tuple(dict.fromkeys((*note.objects, *made))))
            after = msgspec.structs.replace(await self._release(addon, note, tell), objects=made)
        else:
            deployment = manifest_rollout.AddonDeployer(self._api, self._served, addon, note, tell)
            try:
                after = await deployment.run()
            finally:
                self._changes += deployment.changes
            after = msgspec.structs.replace(after, objects=tuple(dict.fromkeys((*made, *after.objects))))
        every = tuple(dict.fromkeys((*note.objects, *after.objects)))
        stored = after if set(every) == set(after.objects) else msgspec.structs.replace(after, objects=every)
        if stored != before:
            await notes.write(self._api, stored)
        tell("as listed")
        return stored, after

    async def _make(self, namespace: objects.Key, note: notes.AppliedRecord) -> bool:
        """Create the namespace if it is missing, and return whether the add-on owns it."""
        deadline = time.monotonic() + _NAMESPACE_SECONDS
        while found := await server_side_apply.current(self._api, NAMESPACES, namespace):
            if not is_deleting(found) or time.monotonic() > deadline:
                return namespace in self._ours
            self._progress(note.name, f"waiting until the old {namespace} is gone")
            await asyncio.sleep(_POLL)
        wanted = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace.name}}
        if change := await server_side_apply.apply(
            self._api, NAMESPACES, objects.labelled(wanted, note.name)
        ):
            self._changes.append(change)
        self._ours.add(namespace)
        return True

    async def _release(
        self, addon: sources.Addon, note: notes.AppliedRecord, tell: Callable[[str], None]
    ) -> notes.AppliedRecord:
        namespace = addon.settings.namespace or "default"
        found = await release_secrets.history(self._api, addon.name, namespace)
        if found and found[0].pending:
            if not note.unfinished:
                way = "rollback" if any(one.status == "deployed" for one in found) else "uninstall"
                raise errors.VerifyError(
                    (
                        f"add-on {addon.name}: another Helm operation is in progress on its release "
                        f"({found[0].status})"
                    ),
                    hint=(f"wait for it; if it was interrupted, run: helm {way} {addon.name} -n {namespace}"),
                )
            await release_secrets.unlock(self._api, found[0])
        why = await upgrade_policy.upgrade_reason(self._api, self._served, addon, note, found)
        if not why:
            return note
        tell(f"helm {'upgrade' if found else 'install'}: {why}")
        note = msgspec.structs.replace(note, unfinished=True, chart=addon.settings.chart.name)
        await notes.write(self._api, note)
        async with asyncio.TaskGroup() as group:
            watching = group.create_task(self._watch(addon, namespace, tell), name=f"watch {addon.name}")
            try:
                await self._helm.install(addon, namespace)
                problem = None
            except helm_commands.HelmError as error:
                problem = error
            finally:
                watching.cancel()
        if problem is not None:
            late = await waiting.unready(self._api, await self._watched(addon.name, namespace))
            more = f"; {waiting.summary(late)}" if late else ""
            raise helm_commands.failure(addon, problem, more) from problem
        self._served.forget()
        now = (await release_secrets.history(self._api, addon.name, namespace))[0]
        release = objects.Key("helm.sh", "Release", namespace, addon.name)
        self._changes.append(
            server_side_apply.Change(action="update" if now.revision > 1 else "create", key=release)
        )
        return msgspec.structs.replace(note, unfinished=False, digest=addon.digest, revision=now.revision)

    async def _watch(self, addon: sources.Addon, namespace: str, tell: Callable[[str], None]) -> None:
        """Report what Helm is waiting for, because Helm prints nothing."""
        watched: list[waiting.Watched] = []
        while True:
            await asyncio.sleep(_POLL)
            with contextlib.suppress(api_errors.StatusError, rest.Unavailable):
                watched = watched or await self._watched(addon.name, namespace)
                if found := await waiting.unready(self._api, watched):
                    tell(waiting.summary(found))

    async def _watched(self, name: str, namespace: str) -> list[waiting.Watched]:
        """Return the objects to watch in a pending or failed revision."""
        found = await release_secrets.history(self._api, name, namespace)
        if not found or found[0].status == "deployed":
            return []
        return await dry_run.watched(self._served, found[0], namespace)

    async def _remove(self, note: notes.AppliedRecord, kept: Sequence[objects.Key]) -> None:
        """Uninstall an add-on that is no longer listed or must be reinstalled."""
        if note.chart:
            namespace = note.namespace or "default"
            if await release_secrets.history(self._api, note.name, namespace):
                self._progress(note.name, "helm uninstall")
                try:
                    await self._helm.uninstall(note.name, namespace, _UNINSTALL_SECONDS)
                except (helm_commands.HelmError, FileNotFoundError) as error:
                    raise errors.VerifyError(
                        (
                            f"add-on {note.name} was removed from the inventory, but its release cannot "
                            f"be uninstalled: {error}"
                        ),
                        hint="put helm on the PATH, then run: kubeforge up",
                    ) from error
                release = objects.Key("helm.sh", "Release", namespace, note.name)
                self._changes.append(server_side_apply.Change(action="delete", key=release))
        await self._drop(note.name, [key for key in note.objects if key not in kept])

    async def _drop(self, name: str, keys: Sequence[objects.Key]) -> None:
        if not keys:
            return
        found = await pruning.find(self._api, self._served, keys)
        self._changes += await pruning.remove(self._api, found, lambda text: self._progress(name, text))
        self._said += [f"add-on {name}: {one.key} is kept: {one.why}" for one in found if one.why]
