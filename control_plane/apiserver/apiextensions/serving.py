"""Adds and removes served resources as CRDs change.

Each worker watches its own store and updates the catalog in the same step as the cache. When a CRD changes,
its watches are closed so that clients see the new schema. A malformed CRD is logged and does not affect
others.

Source: kubernetes/apiextensions-apiserver pkg/apiserver/customresource_handler.go.
"""

from __future__ import annotations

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
from control_plane.apiserver.apiextensions.compiled import Compiled
from control_plane.apiserver.apiextensions.crd_info import CrdInfo, Version
from control_plane.apiserver.registry import scale_fields
from control_plane.apiserver.registry.catalog import Catalog, Served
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


class Serving:
    """Publishes CRDs in the catalog. Create it before the store starts."""

    def __init__(self, store: Store, catalog: Catalog, options: ServingOptions) -> None:
        self._store = store
        self._catalog = catalog
        self._options = options
        #: The published CRDs by name.
        self._known: dict[str, CrdInfo] = {}
        self._clients = client.ClientManager(options.services, credentials.Authenticator())
        store.subscribe(crd_info.PREFIX, self._on_event)

    def _on_event(self, event: Event) -> None:
        name = event.entry.name
        if event.type == "DELETED":
            self._withdraw(name)
            return
        try:
            found = crd_info.read(event.entry.data)
        except (KeyError, TypeError, ValueError, AttributeError, StopIteration) as error:
            log.error("CRD %s is malformed and is not served: %r", name, error)
            self._withdraw(name)
            return
        if not found.names_accepted:
            self._withdraw(name)
            return
        known = self._known.get(name)
        same = known is not None and known.fingerprint == found.fingerprint and known.uid == found.uid
        if known is not None and same and known.terminating == found.terminating:
            return
        data = event.entry.data
        compiled = {
            version.name: Compiled(lambda: data, version.name, preserve_unknown=found.preserve_unknown)
            for version in found.versions
        }
        if not same:
            if known is not None and known.prefix != found.prefix:
                self._store.unregister(known.prefix)
            self._store.register(
                found.prefix,
                strategy.attributes(found),
                namespaced=found.namespaced,
                normalize=normalizer(found, compiled),
            )
        self._known[name] = found
        self._catalog.publish(name, self._served(found, compiled))

    def _withdraw(self, name: str) -> None:
        known = self._known.pop(name, None)
        if known is not None:
            self._catalog.withdraw(name)
            self._store.unregister(known.prefix)

    def _served(self, found: CrdInfo, compiled: Mapping[str, Compiled]) -> list[Served]:
        converter: conversion.Converter
        webhook = found.conversion.get("strategy") == "Webhook"
        if webhook:
            converter = conversion.WebhookConverter(found, compiled, self._clients.client)
        else:
            converter = conversion.NoneConverter(found, compiled)
        served = [version for version in found.versions if version.served]
        return [self._version(found, version, compiled, converter, webhook) for version in served]

    def _version(
        self,
        found: CrdInfo,
        version: Version,
        compiled: Mapping[str, Compiled],
        converter: conversion.Converter,
        webhook: bool,
    ) -> Served:
        resource = found.resource(version)
        own = compiled[version.name]
        versions = None
        store = self._store
        # Without a webhook the cache holds everything in the storage version.
        if len(found.versions) > 1 and (webhook or not version.storage):
            api_version = found.api_version(version.name)
            stored = compiled[found.storage]
            versions = version_store.VersionStore(
                store,
                api_version,
                found.storage,
                converter,
                stored,
                lambda: not webhook and own.schema == stored.schema,
            )
            store = version_store.as_store(versions)
        main = registry.CustomRegistry(resource, strategy.build(version, own), store, self._options.clock)
        # Discovery lists fewer verbs for a terminating CRD, but clients must still be able to remove
        # finalizers.
        main.verbs = frozenset(crd_info.VERBS)
        main.compiled = own
        main.family = registry.CrdVersions(
            found.group, compiled, frozenset(item.name for item in found.versions if item.served), converter
        )
        main.versions = versions
        main.select_converted = webhook
        main.attributes = strategy.attributes(found)
        main.terminating = found.terminating
        registries: dict[str, Registry] = {"": main}
        if version.status:
            registries["status"] = registry.CustomStatusRegistry(main)
        if version.scale is not None:
            owned = {
                found.api_version(item.name): scale_fields.replicas_path(f".{item.scale.replicas}")
                for item in found.versions
                if item.scale is not None
            }
            registries["scale"] = scale.CustomScaleRegistry(main, version.scale, owned)
        return Served(
            resource=resource,
            registries=registries,
            columns=columns.build(list(version.columns), self._options.age),
            definitions=lambda: openapi.definitions(found, version, own.schema),
            fingerprint=openapi.fingerprint(found, version),
            deprecation=version.deprecation,
        )


def normalizer(found: CrdInfo, compiled: Mapping[str, Compiled]) -> Normalize:
    """Returns a function that prunes and defaults a stored object for readers.

    Without a conversion webhook, it also converts the object to the storage version.
    """
    storage, group = found.storage, found.group
    api_version = found.api_version(storage)
    renames = found.conversion.get("strategy") != "Webhook"

    def normalize(obj: Object) -> Object | None:
        before = _encode(obj)
        stated_group, _, version = obj["apiVersion"].rpartition("/")
        if stated_group != group or obj["kind"] != found.kind:
            return None
        schema = compiled.get(version) or compiled[storage]
        try:
            schema.as_read(obj)
            if renames and obj["apiVersion"] != api_version:
                conversion.rename(obj, api_version, compiled[storage])
        except RecursionError as error:
            raise ValueError("is nested too deeply") from error
        if not obj["metadata"].get("generation"):
            obj["metadata"] = {**obj["metadata"], "generation": 1}
        return obj if _encode(obj) != before else None

    return normalize
