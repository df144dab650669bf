"""Registries for custom resources, which add schema decoding and conversion to the generic one.

All versions of a CRD share the stored objects. Reads convert their results, and writes convert inside the
store's retry loop (``VersionStore``). Versions that need no conversion use the store directly.

Source: kubernetes/apiextensions-apiserver pkg/registry/customresource/etcd.go,
pkg/apiserver/customresource_handler.go (crdConversionRESTOptionsGetter).
"""

import builtins
import contextlib
from collections.abc import Callable, Mapping

import msgspec

from control_plane.api import codec, errors, meta
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured
from control_plane.apiserver import offloading
from control_plane.apiserver.apiextensions import defaulting
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.conversion import Converter
from control_plane.apiserver.apiextensions.evaluation import TooExpensiveError, deferred, ratcheted_warnings
from control_plane.apiserver.apiextensions.version_store import ConvertedWatch, VersionStore
from control_plane.apiserver.registry import continue_tokens, selection
from control_plane.apiserver.registry.generic import Finish, GenericRegistry
from control_plane.apiserver.registry.interface import (
    ListOptions,
    ListResult,
    OpenWatch,
    Reply,
    UpdateTransform,
    Validating,
    WatchOptions,
)
from control_plane.apiserver.registry.status import StatusRegistry
from control_plane.apiserver.request import RequestContext
from control_plane.apiserver.storage.interface import Attributes, Entry, Page

#: How many objects are converted at a time while a page is filled with those that match a selector.
_SELECTION_STEP = 500


class CrdVersions(msgspec.Struct, frozen=True):
    """The schemas of all versions of a CRD, and the converter between them."""

    group: str
    compiled: Mapping[str, CompiledSchema]
    served: frozenset[str]
    converter: Converter


class _CustomResourceMixin:
    """A mixin that makes a registry decode and merge objects by a CRD's schema."""

    kind: GroupVersionKind
    compiled_schema: CompiledSchema
    crd_versions: CrdVersions

    def decode(self, data: bytes, content_type: str, *, check_duplicates: bool) -> codec.Decoded:
        return self.compiled_schema.decode(data, content_type, self.kind, check_duplicates=check_duplicates)

    def check(self, obj: Object) -> codec.Decoded:
        return self.compiled_schema.check(obj, self.kind)

    @property
    def field_type(self) -> structured.Type | None:
        return self.compiled_schema.field_type

    async def convert_to_version(self, obj: Object, version: str) -> tuple[Object, structured.Type] | None:
        group, _, name = version.rpartition("/")
        if group != self.crd_versions.group or name not in self.crd_versions.compiled:
            return None
        merge_type = self.crd_versions.compiled[name].field_type
        if not any(value for field, value in obj.items() if field not in ("apiVersion", "kind")):
            return obj, merge_type
        # Conversion prunes in place, and the original still has to be written.
        copied_obj: Object = defaulting.copy_json(obj)
        copied_obj["metadata"] = copied_obj.get("metadata") or {}  # An apply may have pruned it.
        conversion = self.crd_versions.converter.convert([copied_obj], name, prune=name == self.kind.version)
        return (await offloading.await_on_loop(conversion))[0], merge_type


class _RuleValidatingRegistry(_CustomResourceMixin, GenericRegistry):
    """A registry that validates inline, or in a thread if the schema or its CEL rules are expensive."""

    async def _find_field_errors(
        self, context: RequestContext, validate: Callable[..., builtins.list[FieldError]], *objects: Object
    ) -> builtins.list[FieldError]:
        slow_runs = self.compiled_schema.slow_runs
        warnings: builtins.list[str] = []

        def validate_and_warn(in_worker: bool) -> builtins.list[FieldError]:
            warnings.clear()
            deferred_token, warnings_token = deferred.set(in_worker), ratcheted_warnings.set(warnings)
            try:
                return validate(*objects)
            finally:
                ratcheted_warnings.reset(warnings_token)
                deferred.reset(deferred_token)

        def validate_inline() -> builtins.list[FieldError]:
            with slow_runs.measure():
                return validate_and_warn(False)

        field_errors = None
        if not offloading.is_request_heavy() and not slow_runs.needs_worker:
            with contextlib.suppress(TooExpensiveError):
                field_errors = await super()._find_field_errors(
                    context, lambda *_: validate_inline(), *objects
                )
        if field_errors is None:
            field_errors = await offloading.offload(context.user.name, validate_and_warn, True)
        # A write that is retried after a conflict would repeat its warnings.
        existing_warnings = set(context.warnings)
        context.warnings += [text for text in dict.fromkeys(warnings) if text not in existing_warnings]
        return field_errors


class CustomRegistry(_RuleValidatingRegistry):
    """Serves one version of a custom resource. Creation is rejected while it is ``terminating``."""

    #: Set where objects may have to be converted.
    versions: VersionStore | None = None
    #: Whether a conversion may change what selectors look at.
    select_converted = False
    terminating = False

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        reply = await super().get(context, namespace, name, resource_version)
        if self.versions is not None and isinstance(reply, Entry):
            return await self.versions.convert_entry(reply)
        return reply

    async def list(self, context: RequestContext, namespace: str, options: ListOptions) -> ListResult:
        if self.versions is None:
            return await super().list(context, namespace, options)
        if not self._selects_converted_objects(options):
            result = await super().list(context, namespace, options)
            entries = await self.versions.convert_entries(result.page.entries)
            return ListResult(msgspec.structs.replace(result.page, entries=entries), result.continue_token)
        matches = self._selector_predicate(options)
        store_options = msgspec.structs.replace(options, label_selector="", field_selector="", limit=0)
        page = (await super().list(context, namespace, store_options)).page
        entries = []
        for start in range(0, len(page.entries), _SELECTION_STEP):
            converted_entries = await self.versions.convert_entries(
                page.entries[start : start + _SELECTION_STEP]
            )
            entries += filter(matches, converted_entries)
            if 0 < options.limit < len(entries):
                next_key = entries[options.limit - 1].key + "\0"
                key_prefix = (
                    f"/registry/{self.prefix}/{namespace}/" if namespace else f"/registry/{self.prefix}/"
                )
                token = continue_tokens.encode_token(next_key, key_prefix, page.revision)
                return ListResult(Page(entries[: options.limit], page.revision, next_key), token)
        return ListResult(Page(entries, page.revision))

    def _selects_converted_objects(self, options: ListOptions | WatchOptions) -> bool:
        """Whether the selectors apply to a webhook's output. It can change labels, but not names."""
        if not self.select_converted:
            return False
        return bool(options.label_selector) or any(
            field in options.field_selector for field in self.strategy.field_names
        )

    def _selector_predicate(self, options: ListOptions | WatchOptions) -> Callable[[Entry], bool]:
        selector = selection.parse_selectors(options.label_selector, options.field_selector, self.strategy)
        return selector.matches or (lambda entry: True)

    #: Extracts labels and selectable fields from objects of this version.
    attributes: Attributes | None = None

    async def watch(self, context: RequestContext, namespace: str, options: WatchOptions) -> OpenWatch:
        if self.versions is None:
            return await super().watch(context, namespace, options)
        filter_converted = self._selects_converted_objects(options)
        store_options = options
        if filter_converted:
            selection.parse_selectors(options.label_selector, options.field_selector, self.strategy)
            store_options = msgspec.structs.replace(options, label_selector="", field_selector="")
        open_watch = await super().watch(context, namespace, store_options)
        try:
            initial_entries = await self.versions.convert_entries(open_watch.initial)
        except BaseException:
            open_watch.watch.close()
            raise
        matches = open_watch.matches
        if filter_converted:
            matches = self._selector_predicate(options)
            initial_entries = [entry for entry in initial_entries if matches(entry)]
        return msgspec.structs.replace(
            open_watch,
            initial=initial_entries,
            watch=ConvertedWatch(open_watch.watch, self.versions),
            matches=matches,
        )

    async def create(
        self, context: RequestContext, namespace: str, name: str, obj: Object, validating: Validating
    ) -> Reply:
        self._check_not_terminating(meta.name_of(obj))
        reply = await super().create(context, namespace, name, obj, self._with_status_defaulting(validating))
        return await self._as_if_stored(reply) if context.dry_run else reply

    async def _as_if_stored(self, reply: Reply) -> Reply:
        """Converts the result of a dry run to the storage version and back, which may fail or lose fields."""
        if self.versions is None or isinstance(reply, Entry):
            return reply
        return await self.versions.round_trip(reply)

    def _check_not_terminating(self, name: str) -> None:
        if self.terminating:
            text = "create not allowed while custom resource definition is terminating"
            raise errors.forbidden(self.resource.resource, name, text, self.resource.group)

    async def _create_by_update(
        self, context: RequestContext, namespace: str, name: str, new: Object, validate_admission: Validating
    ) -> Finish | None:
        self._check_not_terminating(name)
        return await super()._create_by_update(context, namespace, name, new, validate_admission)

    async def update(
        self,
        context: RequestContext,
        namespace: str,
        name: str,
        transform: UpdateTransform,
        validating: Validating,
        *,
        allow_create: bool = False,
    ) -> tuple[Reply, bool]:
        validating = self._with_status_defaulting(validating) if allow_create else validating
        base_update = super().update
        reply, was_created = await base_update(
            context, namespace, name, transform, validating, allow_create=allow_create
        )
        return await self._as_if_stored(reply) if context.dry_run else reply, was_created

    def _with_status_defaulting(self, validate_admission: Validating) -> Validating:
        """Defaults the status of a new object after validation.

        Creation drops the status, so validators do not see its default, but the response must include it.
        """
        if not self.compiled_schema.has_status_default:
            return validate_admission

        async def validate_and_default(new: Object | None, old: Object | None) -> None:
            await validate_admission(new, old)
            if new is not None and old is None:
                self.compiled_schema.apply_defaults(new)

        return validate_and_default


class CustomStatusRegistry(_RuleValidatingRegistry, StatusRegistry):
    """The status subresource of a custom resource. It ignores all other changes, even to labels."""

    def __init__(self, main: CustomRegistry) -> None:
        super().__init__(main)
        self.compiled_schema = main.compiled_schema
        self.crd_versions = main.crd_versions
        self._main_registry = main

    async def get(
        self, context: RequestContext, namespace: str, name: str, resource_version: str = ""
    ) -> Reply:
        return await self._main_registry.get(context, namespace, name, resource_version)

    def _prepare_update(self, context: RequestContext, new: Object, old: Object) -> None:
        super()._prepare_update(context, new, old)
        metadata = {**old["metadata"], "resourceVersion": new["metadata"]["resourceVersion"]}
        if "managedFields" in new["metadata"]:
            metadata["managedFields"] = new["metadata"]["managedFields"]
        else:
            metadata.pop("managedFields", None)
        new["metadata"] = metadata
