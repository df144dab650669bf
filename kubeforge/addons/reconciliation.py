"""Reconciles the cluster's add-ons with the settings, one at a time.

Progress is recorded in the cluster before and after each change (`applied_records`), so any admin host can
finish an interrupted run.
"""

import contextlib
import functools
from collections.abc import Callable, Collection, Sequence

import msgspec

from control_plane.api.meta import is_deleting
from control_plane.api.resources import NAMESPACES
from control_plane.client import rest
from kubeforge import api_session, errors, helm_records
from kubeforge.addons import applied_records as notes
from kubeforge.addons import (
    cni_placement,
    dry_run,
    helm_commands,
    kinds,
    manifest_rollout,
    objects,
    pruning,
    release_data,
    release_guard,
    release_lock,
    release_rollback,
    release_secrets,
    release_watch,
    server_side_apply,
    sources,
    upgrade_policy,
)
from kubeforge.state import local as states
from kubeforge.waiting import ProgressTimeout

type Progress = Callable[[str, str], None]
_POLL_SECONDS = 1.0
_UNINSTALL_SECONDS = 300.0
_NAMESPACE_SECONDS = 60.0


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The changes that were made. `notes` warn about objects that were kept or not applied as written."""

    changes: tuple[server_side_apply.Change, ...] = ()
    notes: tuple[str, ...] = ()


def plan(
    addons: Sequence[sources.Addon], state: states.ClusterState, kept: Collection[str] = ()
) -> list[tuple[str, server_side_apply.Change]]:
    """Return what `run` would change in each add-on.

    Raises: errors.VerifyError if the API is unavailable.
    """
    helm = helm_commands.Helm(state.super_admin_kubeconfig)
    return api_session.run(state, lambda api: dry_run.plan_changes(api, helm, addons, kept), doing="add-ons")


def run(
    addons: Sequence[sources.Addon],
    state: states.ClusterState,
    progress: Progress,
    kept: Collection[str] = (),
) -> Result:
    """Apply what is listed and remove what no longer is, except the add-ons that `kept` names.

    Raises: errors.VerifyError naming the add-on, the object and the reason.
    """
    helm = helm_commands.Helm(state.super_admin_kubeconfig)
    return api_session.run(
        state, lambda api: _AddonReconciler(api, helm, addons, progress).reconcile_all(kept), doing="add-ons"
    )


class _AddonReconciler:
    def __init__(
        self, api: rest.Client, helm: helm_commands.Helm, addons: Sequence[sources.Addon], progress: Progress
    ) -> None:
        self._api = api
        self._helm = helm
        self._addons = addons
        self._report_progress = progress
        self._discovery_cache = kinds.DiscoveryCache(api)
        self._changes: list[server_side_apply.Change] = []
        self._warnings: list[str] = []
        #: Objects created by any add-on. A shared namespace is deleted with the last add-on that uses it.
        self._owned_keys: set[objects.Key] = set()

    async def reconcile_all(self, kept: Collection[str] = ()) -> Result:
        records = await notes.read(self._api)
        await release_lock.remove_leftover(self._api)
        self._owned_keys = {key for record in records.values() for key in record.objects}
        configured_names = {addon.name for addon in self._addons}
        applied_records: list[tuple[notes.AppliedRecord, notes.AppliedRecord]] = []
        skipped: dict[str, release_guard.UntrustedRelease] = {}
        for position, listed_addon in enumerate(self._addons):
            addon = await cni_placement.keep_in_place(self._api, listed_addon, records.get(listed_addon.name))
            self._warnings += [f"add-on {addon.name}: {warning}" for warning in addon.warnings]
            try:
                applied_records.append(await self._apply_addon(addon, position, records.get(addon.name)))
            except release_guard.UntrustedRelease as error:
                skipped[addon.name] = error
            except errors.VerifyError as error:
                if not addon.warnings:
                    raise
                # What was not applied as written may be the cause.
                raise errors.VerifyError(
                    "\n".join((error.message, *addon.warnings)), hint=error.hint
                ) from error
        # Prune last, because objects may have moved between add-ons.
        retained_keys = [key for _, new_record in applied_records for key in new_record.objects]
        untouched_names = records.keys() & ((set(kept) - configured_names) | skipped.keys())
        retained_keys += [key for name in untouched_names for key in records[name].objects]
        for stored_record, new_record in applied_records:
            await self._prune_objects(
                new_record.name, [key for key in stored_record.objects if key not in retained_keys]
            )
            if new_record != stored_record:
                await notes.write(self._api, new_record)
        for name in reversed([name for name in records if name not in configured_names | untouched_names]):
            try:
                await self._uninstall_addon(records[name], retained_keys)
            except release_guard.UntrustedRelease as error:
                skipped[name] = error
            else:
                await notes.delete_record(self._api, name)
        if problems := list(skipped.values()):
            raise errors.VerifyError("\n".join(error.message for error in problems), hint=problems[0].hint)
        return Result(changes=tuple(self._changes), notes=tuple(self._warnings))

    async def _apply_addon(
        self, addon: sources.Addon, position: int, old_record: notes.AppliedRecord | None
    ) -> tuple[notes.AppliedRecord, notes.AppliedRecord]:
        """Apply an add-on, and return its records for before and after pruning."""

        def report(text: str) -> None:
            self._report_progress(addon.name, text)

        namespace = addon.settings.namespace
        namespace_key = objects.Key(*objects.NAMESPACE, "", namespace)
        record = old_record or notes.AppliedRecord(name=addon.name, source=addon.settings.source_type)
        if upgrade_policy.needs_reinstall(addon, record) and old_record is not None:
            await self._uninstall_addon(record, [namespace_key])
            retained_keys = tuple(key for key in record.objects if key == namespace_key)
            record = notes.AppliedRecord(
                name=addon.name, source=addon.settings.source_type, objects=retained_keys
            )
        record = msgspec.structs.replace(
            record, place=position, namespace=namespace, source=addon.settings.source_type
        )
        owned_keys = (
            (namespace_key,) if namespace and await self._ensure_namespace(namespace_key, record) else ()
        )
        if addon.chart:
            record = msgspec.structs.replace(
                record, objects=tuple(dict.fromkeys((*record.objects, *owned_keys)))
            )
            new_record = msgspec.structs.replace(
                await self._sync_helm_release(addon, record, report), objects=owned_keys
            )
        else:
            deployment = manifest_rollout.AddonDeployer(
                self._api, self._discovery_cache, addon, record, report
            )
            try:
                new_record = await deployment.run()
            finally:
                self._changes += deployment.changes
            new_record = msgspec.structs.replace(
                new_record, objects=tuple(dict.fromkeys((*owned_keys, *new_record.objects)))
            )
        all_keys = tuple(dict.fromkeys((*record.objects, *new_record.objects)))
        stored_record = (
            new_record
            if set(all_keys) == set(new_record.objects)
            else msgspec.structs.replace(new_record, objects=all_keys)
        )
        if stored_record != old_record:
            await notes.write(self._api, stored_record)
        report("as listed")
        return stored_record, new_record

    async def _ensure_namespace(self, namespace: objects.Key, record: notes.AppliedRecord) -> bool:
        """Create the namespace if it is missing, and return whether the add-on owns it."""
        wait = ProgressTimeout(
            _NAMESPACE_SECONDS,
            _POLL_SECONDS,
            report=functools.partial(self._report_progress, record.name),
            hint=f"see: kubectl describe namespace {namespace.name}",
        )
        while existing_namespace := await server_side_apply.get_live_object(self._api, NAMESPACES, namespace):
            if not is_deleting(existing_namespace):
                return namespace in self._owned_keys
            await wait.sleep(f"waiting until the old {namespace} is gone")
        desired_namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace.name}}
        if change := await server_side_apply.apply(
            self._api, NAMESPACES, objects.with_addon_label(desired_namespace, record.name)
        ):
            self._changes.append(change)
        self._owned_keys.add(namespace)
        return True

    async def _sync_helm_release(
        self, addon: sources.Addon, record: notes.AppliedRecord, report: Callable[[str], None]
    ) -> notes.AppliedRecord:
        namespace = addon.settings.namespace or "default"
        revisions = await release_secrets.list_revisions(
            self._api,
            addon.name,
            namespace,
            lambda text: self._warnings.append(f"add-on {addon.name}: {text}"),
        )
        if revisions and revisions[0].is_pending:
            if not record.unfinished:
                command = (
                    "rollback" if any(release.status == "deployed" for release in revisions) else "uninstall"
                )
                raise errors.VerifyError(
                    (
                        f"add-on {addon.name}: another Helm operation is in progress on its release "
                        f"({revisions[0].status})"
                    ),
                    hint=(
                        f"wait for it; if it was interrupted, run: helm {command} {addon.name} -n {namespace}"
                    ),
                )
            await release_secrets.mark_failed(self._api, revisions[0])
        reason = await upgrade_policy.upgrade_reason(
            self._api, self._discovery_cache, addon, record, revisions
        )
        if not reason:
            return record
        async with self._lock_release(addon.name, namespace):
            revision = await dry_run.check_upgrade(
                self._api, self._discovery_cache, self._helm, addon, record
            )
            await self._keep_data(addon.name, namespace, addon)
            report(f"helm {'upgrade' if revisions else 'install'}: {reason}")
            return await self._install_release(addon, record, revision, report)

    async def _keep_data(self, name: str, namespace: str, addon: sources.Addon | None = None) -> None:
        """Keep what holds data from an upgrade to `addon`, or without one from an uninstall."""
        revisions = await release_secrets.list_revisions(self._api, name, namespace)
        keys = await release_data.object_keys(self._discovery_cache, revisions, namespace)
        is_certain = True
        if addon and any(map(pruning.may_be_kept, keys)):
            try:
                manifests = await self._helm.render_chart(addon, namespace, new=False, validates=False)
            except helm_commands.HelmError:
                is_certain = False  # If the upgrade works anyway, it adopts what the chart still has.
            else:
                located = await release_guard.locate(self._discovery_cache, manifests, namespace)
                keys -= {key for _, key, _ in located}
        kept = await release_data.protect(self._api, self._discovery_cache, revisions, namespace, keys)
        self._warn_about_kept(name, kept if is_certain else ())

    def _warn_about_kept(self, name: str, removals: Sequence[pruning.Removal]) -> None:
        self._warnings += [
            f"add-on {name}: {removal.key} is kept: {removal.why}" for removal in removals if removal.why
        ]

    def _lock_release(self, name: str, namespace: str) -> contextlib.AbstractAsyncContextManager[None]:
        return release_lock.locked(
            self._api, name, namespace, lambda text: self._warnings.append(f"add-on {name}: {text}")
        )

    async def _install_release(
        self,
        addon: sources.Addon,
        record: notes.AppliedRecord,
        old_revision: int,
        report: Callable[[str], None],
    ) -> notes.AppliedRecord:
        namespace = addon.settings.namespace or "default"
        earlier = record
        record = msgspec.structs.replace(record, unfinished=True, chart=addon.settings.chart.name)
        await notes.write(self._api, record)
        watch = release_watch.Watch(self._api, self._discovery_cache, addon, report)
        try:
            installed = await watch.until_done(self._helm.install(addon, namespace))
        except helm_commands.HelmError as error:
            has_revision = await self._record_failed_revision(record, namespace, old_revision)
            details = await watch.explain_failure()
            if has_revision:
                self._discovery_cache.invalidate()
                outcome = await release_rollback.roll_back(
                    self._api, self._discovery_cache, self._helm, addon, earlier, report
                )
                details = "\n".join((details, *outcome))
            raise helm_commands.to_verify_error(addon, error, details) from error
        self._discovery_cache.invalidate()
        release = objects.Key("helm.sh", "Release", namespace, addon.name)
        self._changes.append(
            server_side_apply.Change(action="update" if installed.version > 1 else "create", key=release)
        )
        return msgspec.structs.replace(
            record,
            unfinished=False,
            digest=addon.digest,
            revision=installed.version,
            uninstall_hooks=tuple(release_guard.uninstall_hooks(installed)),
            protected_objects=tuple(await self._protected_objects(installed)),
        )

    async def _protected_objects(self, installed: helm_records.Record) -> Collection[str]:
        try:
            return await release_guard.protected_objects(self._discovery_cache, installed)
        except helm_records.Malformed:
            return ()  # The next run reports that record.

    async def _record_failed_revision(
        self, record: notes.AppliedRecord, namespace: str, old_revision: int
    ) -> bool:
        """Keep the release removable, and return whether it has a new revision. Only Helm can write one."""
        revisions = await release_secrets.list_revisions(self._api, record.name, namespace)
        if not revisions or revisions[0].revision <= old_revision:
            return False
        if revisions[0].is_pending:  # Helm was stopped before it could record that.
            await release_secrets.mark_failed(self._api, revisions[0])
        hooks = {*record.uninstall_hooks, *release_guard.uninstall_hooks(revisions[0].record)}
        await notes.write(self._api, msgspec.structs.replace(record, uninstall_hooks=tuple(sorted(hooks))))
        return True

    async def _uninstall_addon(
        self, record: notes.AppliedRecord, retained_keys: Sequence[objects.Key]
    ) -> None:
        """Uninstall an add-on that is no longer listed or must be reinstalled."""
        if record.chart:
            namespace = record.namespace or "default"
            if await release_secrets.has_records(self._api, record.name, namespace):
                self._report_progress(record.name, "helm uninstall")
                try:
                    async with self._lock_release(record.name, namespace):
                        await release_guard.check(self._api, self._discovery_cache, record, uninstalls=True)
                        await self._keep_data(record.name, namespace)
                        await self._helm.uninstall(record.name, namespace, _UNINSTALL_SECONDS)
                except (helm_commands.HelmError, FileNotFoundError) as error:
                    raise errors.VerifyError(
                        (
                            f"add-on {record.name} was removed from the inventory, but its release cannot "
                            f"be uninstalled: {error}"
                        ),
                        hint="put helm on the PATH, then run: kubeforge up",
                    ) from error
                release = objects.Key("helm.sh", "Release", namespace, record.name)
                self._changes.append(server_side_apply.Change(action="delete", key=release))
        await self._prune_objects(record.name, [key for key in record.objects if key not in retained_keys])

    async def _prune_objects(self, name: str, keys: Sequence[objects.Key]) -> None:
        if not keys:
            return
        removals = await pruning.plan_removals(self._api, self._discovery_cache, keys)
        self._changes += await pruning.remove(
            self._api, removals, lambda text: self._report_progress(name, text)
        )
        self._warn_about_kept(name, removals)
