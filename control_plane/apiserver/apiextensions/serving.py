"""Adds and removes served resources as CRDs change.

Each worker watches its own store and updates the catalog in the same step as the cache. When a CRD changes,
its watches are closed so that clients see the new schema. A malformed CRD is logged and does not affect
others.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/customresource_handler.go.
"""

import functools
import logging
from collections.abc import Callable, Mapping
from datetime import datetime

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import (
    columns,
    conversion,
    crd_info,
    openapi,
    registry,
    scale,
    strategy,
    version_store,
)
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, Version
from control_plane.apiserver.registry import scale_fields
from control_plane.apiserver.registry.catalog import Catalog, ServedResource
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.storage.interface import Event, Normalize, Store
from control_plane.apiserver.webhook import client, credentials, resolver
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_encode = msgspec.json.Encoder().encode


class ServingOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The dependencies of CRD serving. ``services`` resolves conversion webhooks."""

    clock: Clock
    age: Callable[[str, datetime], str]
    services: resolver.ServiceResolver


class CrdPublisher:
    """Publishes CRDs in the catalog. Create it before the store starts."""

    def __init__(self, store: Store, catalog: Catalog, options: ServingOptions) -> None:
        self._store = store
        self._catalog = catalog
        self._options = options
        #: The published CRDs by name.
        self._crds: dict[str, CrdInfo] = {}
        self._client_manager = client.ClientManager(options.services, credentials.Authenticator())
        store.subscribe(crd_info.PREFIX, self._on_event)

    def _on_event(self, event: Event) -> None:
        name = event.entry.name
        if event.type == "DELETED":
            self._unpublish_crd(name)
            return
        try:
            crd = crd_info.read(event.entry.data)
        except (KeyError, TypeError, ValueError, AttributeError, StopIteration) as error:
            log.error("CRD %s is malformed and is not served: %r", name, error)
            self._unpublish_crd(name)
            return
        if not crd.names_accepted:
            self._unpublish_crd(name)
            return
        previous_crd = self._crds.get(name)
        is_unchanged = (
            previous_crd is not None
            and previous_crd.fingerprint == crd.fingerprint
            and previous_crd.uid == crd.uid
        )
        if previous_crd is not None and is_unchanged and previous_crd.terminating == crd.terminating:
            return
        data = event.entry.data
        compiled_schemas = {
            version.name: CompiledSchema(lambda: data, version.name, preserve_unknown=crd.preserve_unknown)
            for version in crd.versions
        }
        if not is_unchanged:
            if previous_crd is not None and previous_crd.prefix != crd.prefix:
                self._store.unregister(previous_crd.prefix)
            self._store.register(
                crd.prefix,
                strategy.build_attributes_getter(crd),
                namespaced=crd.namespaced,
                normalize=build_normalizer(crd, compiled_schemas),
            )
        self._crds[name] = crd
        self._catalog.publish_resources(name, self._build_served_resources(crd, compiled_schemas))

    def _unpublish_crd(self, name: str) -> None:
        previous_crd = self._crds.pop(name, None)
        if previous_crd is not None:
            self._catalog.withdraw_resources(name)
            self._store.unregister(previous_crd.prefix)

    def _build_served_resources(
        self, crd: CrdInfo, compiled_schemas: Mapping[str, CompiledSchema]
    ) -> list[ServedResource]:
        converter: conversion.Converter
        uses_webhook = crd.conversion.get("strategy") == "Webhook"
        if uses_webhook:
            converter = conversion.WebhookConverter(crd, compiled_schemas, self._client_manager.get_client)
        else:
            converter = conversion.NoneConverter(crd, compiled_schemas)
        entries = [
            (
                version.served,
                self._build_served_version(crd, version, compiled_schemas, converter, uses_webhook),
            )
            for version in crd.versions
        ]
        unserved = tuple(entry for is_served, entry in entries if not is_served)
        return [
            msgspec.structs.replace(entry, unserved=unserved) for is_served, entry in entries if is_served
        ]

    def _build_served_version(
        self,
        crd: CrdInfo,
        version: Version,
        compiled_schemas: Mapping[str, CompiledSchema],
        converter: conversion.Converter,
        uses_webhook: bool,
    ) -> ServedResource:
        resource = crd.resource(version)
        version_schema = compiled_schemas[version.name]
        versions = None
        store = self._store
        if uses_webhook or len(crd.versions) > 1:
            api_version = crd.api_version(version.name)
            storage_schema = compiled_schemas[crd.storage_version]
            versions = version_store.VersionStore(
                store,
                api_version,
                crd.storage_version,
                converter,
                storage_schema,
                lambda: not uses_webhook and version_schema.schema == storage_schema.schema,
            )
            versions.attributes = strategy.build_attributes_getter(crd)
            store = version_store.as_store(versions)
        main_registry = registry.CustomRegistry(
            resource, strategy.build_strategy(version, version_schema), store, self._options.clock
        )
        # Discovery lists fewer verbs for a terminating CRD, but clients must still be able to remove
        # finalizers.
        main_registry.verbs = frozenset(crd_info.VERBS)
        main_registry.compiled_schema = version_schema
        main_registry.crd_versions = registry.CrdVersions(
            crd.group,
            compiled_schemas,
            frozenset(item.name for item in crd.versions if item.served),
            converter,
        )
        main_registry.versions = versions
        main_registry.select_converted = uses_webhook
        main_registry.attributes = strategy.build_attributes_getter(crd)
        main_registry.terminating = crd.terminating
        registries: dict[str, Registry] = {"": main_registry}
        if version.status:
            registries["status"] = registry.CustomStatusRegistry(main_registry)
        if version.scale is not None:
            replicas_paths = {
                crd.api_version(item.name): scale_fields.replicas_path(f".{item.scale.replicas}")
                for item in crd.versions
                if item.scale is not None
            }
            registries["scale"] = scale.CustomScaleRegistry(main_registry, version.scale, replicas_paths)
        return ServedResource(
            resource=resource,
            registries=registries,
            columns=columns.build_columns(list(version.columns), self._options.age),
            definitions=lambda: openapi.build_definitions(crd, version, version_schema.schema),
            fingerprint=openapi.fingerprint(crd, version),
            deprecation=version.deprecation,
        )


def build_normalizer(crd: CrdInfo, compiled: Mapping[str, CompiledSchema]) -> Normalize:
    """Returns a function that prunes and defaults a stored object for readers.

    Without a conversion webhook, it also converts the object to the storage version, unless that could hide
    fields from readers of the version in which it is stored.
    """
    storage, group = crd.storage_version, crd.group
    api_version = crd.api_version(storage)
    only_renames = crd.conversion.get("strategy") != "Webhook"

    @functools.cache
    def has_storage_schema(version: str) -> bool:
        return version not in compiled or compiled[version].schema == compiled[storage].schema

    def normalize(obj: Object) -> Object | None:
        original_json = _encode(obj)
        stated_group, _, version = obj["apiVersion"].rpartition("/")
        if stated_group != group or obj["kind"] != crd.kind:
            return None
        schema = compiled.get(version) or compiled[storage]
        try:
            schema.normalize_stored_object(obj)
            if only_renames and obj["apiVersion"] != api_version and has_storage_schema(version):
                conversion.convert_without_webhook(obj, api_version, compiled[storage])
        except RecursionError as error:
            raise ValueError("is nested too deeply") from error
        if not obj["metadata"].get("generation"):
            obj["metadata"] = {**obj["metadata"], "generation": 1}
        return obj if _encode(obj) != original_json else None

    return normalize
