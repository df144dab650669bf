"""Follows a release while Helm installs it, because Helm prints nothing and waits out a crash loop."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

from control_plane.api import errors as api_errors
from control_plane.client import rest
from kubeforge import helm_records
from kubeforge.addons import crashes, dry_run, helm_commands, kinds, release_secrets, sources, waiting
from kubeforge.waiting import sleep

_POLL_SECONDS = 1.0
_EARLY_HOOKS = {"pre-install", "pre-upgrade"}


class Watch:
    def __init__(
        self,
        api: rest.Client,
        discovery: kinds.DiscoveryCache,
        addon: sources.Addon,
        report: Callable[[str], None],
    ) -> None:
        self._api, self._discovery, self._addon, self._report = api, discovery, addon, report
        self._namespace = addon.settings.namespace or "default"
        self._crashing: list[waiting.UnreadyObject] = []

    async def until_done(self, helm: Coroutine[Any, Any, helm_records.Record]) -> helm_records.Record:
        """Run Helm, and stop it if a workload keeps crashing. Raises: helm_commands.HelmError."""
        running, following = asyncio.create_task(helm), asyncio.create_task(self._follow())
        try:
            done, _ = await asyncio.wait((running, following), return_when=asyncio.FIRST_COMPLETED)
        finally:
            running.cancel()
            following.cancel()
            await asyncio.gather(running, following, return_exceptions=True)
        if running in done:
            return running.result()
        following.result()
        raise helm_commands.Stopped

    async def explain_failure(self) -> str:
        """Return the rest of the error message: what is not ready, and a failed container's log."""
        unready = self._crashing
        if not unready and (release := await self._unfinished_revision()):
            watched = await dry_run.objects_to_await(self._discovery, release, self._namespace)
            unready = await waiting.find_unready(self._api, watched)
        if not unready:
            return ""
        summary = f": {unready[0]}" if self._crashing else f"; {waiting.progress_summary(unready)}"
        return "\n".join((summary, *await waiting.log_lines(self._api, unready)))

    async def _unfinished_revision(self) -> release_secrets.Release | None:
        revisions = await release_secrets.list_revisions(self._api, self._addon.name, self._namespace)
        return revisions[0] if revisions and revisions[0].status != "deployed" else None

    async def _follow(self) -> None:
        """Report what Helm waits for, and return once that is no use."""
        detector = crashes.Detector(self._addon.settings.timeout.total_seconds())
        watched: list[waiting.WatchedObject] | None = None
        has_early_hooks, old_pods = False, None
        while True:
            await sleep(_POLL_SECONDS)
            with contextlib.suppress(api_errors.StatusError, rest.Unavailable):
                if watched is None:
                    # Until Helm has written its revision, the newest may be that of an earlier failure.
                    if not ((release := await self._unfinished_revision()) and release.is_pending):
                        continue
                    has_early_hooks = any(
                        _EARLY_HOOKS & set(hook.events) for hook in release.record.hooks or ()
                    )
                    watched = await dry_run.objects_to_await(self._discovery, release, self._namespace)
                unready = await waiting.find_unready(self._api, watched)
                self._report(
                    waiting.progress_summary(unready) if unready else "waiting for Helm and its hooks"
                )
                if old_pods is None:
                    # While such hooks run, the pods that the upgrade is to repair still crash.
                    old_pods = {
                        item.crash.pod
                        for item in unready
                        if has_early_hooks and item.crash and item.crash.restarts > 1
                    }
                crashing = await waiting.find_crash_loop(self._api, detector, unready, old_pods)
                if crashing and self._addon.settings.wait:
                    self._crashing = [crashing]
                    return
