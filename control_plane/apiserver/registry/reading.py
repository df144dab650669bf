"""The reading half of the generic registry: get, list and watch with upstream's resource version semantics.

Source: k8s.io/apiserver/pkg/registry/generic/registry/store.go, pkg/storage/cacher.
"""

import builtins
from collections.abc import Callable, Sequence

from control_plane.api import errors, scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import body_decoding, continue_tokens, selection
from control_plane.apiserver.registry.interface import ListOptions, ListResult, OpenWatch, Reply, WatchOptions
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage import watch_index
from control_plane.apiserver.storage.interface import Entry, Page, Store
from control_plane.lib.clock import Clock


class ReadingRegistry(body_decoding.BuiltinCoding):
    """Implements get, list and watch for a stored resource."""

    def __init__(
        self,
        resource: scheme.Resource,
        strategy: Strategy,
        store: Store,
        clock: Clock,
    ) -> None:
        self.resource = resource
        self.strategy = strategy
        self.store = store
        self.clock = clock
        self.kind = GroupVersionKind(resource.group, resource.version, resource.kind)
        self.verbs = frozenset(resource.verbs)
        self.prefix = resource.storage_prefix
        self.apply_defaults: Callable[[Object], None] = strategy.default
        self.has_status = resource.subresource("status") is not None
        self.api_version = self.kind.api_version

    # ---- errors, as upstream words them

    def not_found_error(self, name: str) -> StatusError:
        return errors.not_found(self.resource.resource, name, self.resource.group)

    def conflict_error(self, name: str, detail: str = errors.OPTIMISTIC_LOCK_ERROR) -> StatusError:
        return errors.conflict(self.resource.resource, name, detail, self.resource.group)

    def invalid_error(self, name: str, field_errors: builtins.list[errors.FieldError]) -> StatusError:
        return errors.invalid(self.resource.kind, name, field_errors, self.resource.group)

    def method_not_supported_error(self, action: str) -> StatusError:
        return errors.method_not_supported(self.resource.resource, action, self.resource.group)

    # ---- reading

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        if not resource_version:
            entry = await self.store.get(self.prefix, namespace, name)
        else:
            revision = selection.parse_revision(resource_version, of_list=False)
            self.store.check_cache_not_stale()
            if revision:
                await self.store.wait_for_revision(revision)
            entry = self.store.peek(self.prefix, namespace, name)
        if entry is None:
            raise self.not_found_error(name)
        return entry

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        selection.check_list_options(options)
        list_selection = selection.parse_selectors(
            options.label_selector, options.field_selector, self.strategy
        )
        key_prefix = f"/registry/{self.prefix}/{namespace}/" if namespace else f"/registry/{self.prefix}/"
        start_key, revision, is_exact_revision = "", 0, False
        if options.continue_token:
            start_key, revision = continue_tokens.decode_token(options.continue_token, key_prefix)
            if options.resource_version not in ("", "0"):
                raise errors.bad_request("specifying resource version is not allowed when using continue")
            is_exact_revision = revision != continue_tokens.INCONSISTENT
            if not is_exact_revision:
                revision = 0
                await self.store.wait_until_fresh()
        elif options.resource_version == "":
            await self.store.wait_until_fresh()
        else:
            revision = selection.parse_revision(options.resource_version)
            self.store.check_cache_not_stale()
            match = options.resource_version_match
            is_exact_revision = revision > 0 and (
                match == selection.EXACT or (options.limit > 0 and not match)
            )
            if revision:
                await self.store.wait_for_revision(revision)
        if (
            list_selection.name is not None
            and not start_key
            and not is_exact_revision
            and self._is_addressable_by_name(namespace)
        ):
            return ListResult(self._list_single_object(namespace, list_selection))
        try:
            page = await self.store.list(
                self.prefix,
                namespace,
                matches=list_selection.matches,
                node=list_selection.node,
                limit=options.limit,
                start_key=start_key,
                revision=revision if is_exact_revision else 0,
                exact=is_exact_revision,
            )
        except StatusError as error:
            if error.code != 410:
                raise
            raise continue_tokens.expired_error(
                start_key, key_prefix, bool(options.continue_token)
            ) from error
        token = (
            continue_tokens.encode_token(page.next_key, key_prefix, page.revision) if page.next_key else ""
        )
        return ListResult(page, token)

    def _is_addressable_by_name(self, namespace: str) -> bool:
        """Whether a name is enough to determine the storage key."""
        return bool(namespace) or not self.resource.namespaced

    def _list_single_object(self, namespace: str, list_selection: selection.Selection) -> Page:
        """A list that can hold one object at most needs no scan."""
        entry = self.store.peek(self.prefix, namespace, list_selection.name or "")
        is_match = entry is not None and (list_selection.matches is None or list_selection.matches(entry))
        return Page([entry] if is_match and entry is not None else [], self.store.revision)

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch:
        selection.check_watch_options(options)
        list_selection = selection.parse_selectors(
            options.label_selector, options.field_selector, self.strategy
        )
        revision = selection.parse_revision(options.resource_version, of_list=False)
        send_initial_events = options.send_initial_events
        if send_initial_events is None:
            send_initial_events = revision == 0
        if not options.resource_version:
            await self.store.wait_until_fresh()
        watch_filter = list_selection.interest
        if options.skip_routine and watch_filter == watch_index.EVERYTHING:
            watch_filter = watch_index.SKIP_ROUTINE_UPDATES
        if not send_initial_events:
            watch = self.store.watch(self.prefix, namespace, start=revision, interest=watch_filter)
            return OpenWatch([], watch.revision, False, watch, list_selection.matches)
        if revision:
            await self.store.wait_for_revision(revision)
        # Nothing is awaited between these two: the watch goes on exactly where the snapshot ends.
        watch = self.store.watch(self.prefix, namespace, interest=watch_filter)
        entries: Sequence[Entry]
        if list_selection.name is not None and self._is_addressable_by_name(namespace):
            entries = self._list_single_object(namespace, list_selection).entries
        else:
            entries = self.store.scan(self.prefix, namespace, list_selection.node)
        matches = list_selection.matches
        initial_entries = [entry for entry in entries if matches(entry)] if matches else list(entries)
        send_bookmark = options.send_initial_events is True and options.allow_bookmarks
        return OpenWatch(initial_entries, watch.revision, send_bookmark, watch, matches)
