"""Builds the registries of all built-in resources and registers them with the store.

The only place where strategies, subresources and the services' allocators meet.
"""

import logging
import random
from collections.abc import Callable, Mapping

import msgspec

from control_plane.api import conversion, meta, scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.authentication.interface import TokenAuthenticator
from control_plane.apiserver.authorization.interface import Authorizer, RuleResolver
from control_plane.apiserver.registry import (
    catalog,
    claim_access,
    component_status,
    converted,
    csr_metrics,
    reviews,
    runtime_config,
    strategies,
)
from control_plane.apiserver.registry.generic import GenericRegistry, Lifecycle
from control_plane.apiserver.registry.interface import Registry
from control_plane.apiserver.registry.services import lifecycle as service_lifecycle
from control_plane.apiserver.registry.services import repair
from control_plane.apiserver.registry.status import StatusRegistry
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.subresources import build as subresources
from control_plane.apiserver.registry.subresources.token import TokenIssuer
from control_plane.apiserver.storage.interface import Attributes, BackendUnavailable, PartialAttributes, Store
from control_plane.lib.clock import Clock, RealClock

_LOG = logging.getLogger(__name__)
#: How often upstream's repair loops run.
REPAIR_SECONDS = 180.0
#: Jitter keeps the API servers from repairing at the same time.
REPAIR_JITTER = 0.2

type Key = tuple[str, str, str, str]


class RegistryOptions(msgspec.Struct, kw_only=True):
    """The settings and dependencies of the registries.

    ``service_cidrs`` has one CIDR per IP family, the primary first. ``node_port_range`` is inclusive, and
    ``event_ttl`` is in seconds. ``authenticator`` handles TokenReviews.
    """

    service_cidrs: tuple[str, ...] = ("10.96.0.0/12",)
    node_port_range: tuple[int, int] = (30000, 32767)
    event_ttl: int = 3600
    token_issuer: TokenIssuer | None = None
    authenticator: TokenAuthenticator | None = None
    authorizer: Authorizer | None = None
    rule_resolver: RuleResolver | None = None
    api_audiences: tuple[str, ...] = ()
    runtime_config: Mapping[str, str] = {}
    clock: Clock = msgspec.field(default_factory=RealClock)


class Registries:
    """Looks up registries and runs the repair loop for Service allocations."""

    def __init__(self, catalog: catalog.Catalog, repairer: repair.Repairer, clock: Clock) -> None:
        self.catalog = catalog
        self._allocation_repairer = repairer
        self._clock = clock

    def lookup_registry(
        self, group: str, version: str, resource: str, subresource: str = ""
    ) -> Registry | None:
        return self.catalog.lookup_registry(group, version, resource, subresource)

    async def start(self) -> None:
        """Creates the default ServiceCIDR and repairs allocations, after the store has loaded."""
        await self._allocation_repairer.run()

    async def run(self) -> None:
        """Repairs allocations periodically until cancelled."""
        while True:
            await self._clock.sleep(REPAIR_SECONDS * random.uniform(1, 1 + REPAIR_JITTER))
            try:
                await self._allocation_repairer.run()
            except (StatusError, BackendUnavailable) as error:
                _LOG.warning("unable to repair service addresses and node ports: %s", error)
            except Exception:  # One bad Service must not stop the server. The next round retries.
                _LOG.exception("unable to repair service addresses and node ports")


def build_attributes_getter(strategy: Strategy, storage_version: str) -> Attributes:
    """How the store finds an object's labels and selectable fields."""
    fields: Callable[[Object], dict[str, str]] | None = strategy.fields
    no_fields: dict[str, str] = {}

    def get_attributes(obj: Object) -> tuple[Mapping[str, str], Mapping[str, str]]:
        return meta.labels_of(obj), fields(obj) if fields is not None else no_fields

    if fields is None or strategy.fields_read:
        return PartialAttributes(get_attributes, ("apiVersion", *strategy.fields_read), storage_version)
    return get_attributes


def build_registries(store: Store, options: RegistryOptions) -> Registries:
    """Every registry; registers each storage prefix with the store (call before ``store.start``)."""
    services = service_lifecycle.ServiceLifecycle(
        store, options.service_cidrs, options.node_port_range, options.clock
    )
    admin_access = claim_access.AdminAccess(store)
    lifecycles: dict[tuple[str, ...], Lifecycle] = {
        ("", "services"): services,
        (claim_access.GROUP, "resourceclaims"): admin_access,
        (claim_access.GROUP, "resourceclaimtemplates"): admin_access,
        ("certificates.k8s.io", "certificatesigningrequests", "status"): csr_metrics.DurationMetrics(),
    }
    if options.authorizer is not None:
        status_access = claim_access.StatusAccess(store, options.authorizer)
        lifecycles[claim_access.GROUP, "resourceclaims", "status"] = status_access
    table: dict[Key, Registry] = {}
    main_registries: dict[tuple[str, str], GenericRegistry] = {}
    storing_registries: dict[tuple[str, str], Registry] = {}
    is_served = runtime_config.build_served_predicate(options.runtime_config)
    for resource in (*scheme.RESOURCES, *filter(is_served, scheme.BETA_ONLY_RESOURCES)):
        if not resource.is_stored or _is_stored_by_other_version(resource):
            continue
        storage_resource = _storage_resource(resource)
        strategy = strategies.strategy_for(storage_resource, event_ttl=options.event_ttl)
        key = (resource.group, resource.resource)
        registry_type = subresources.registry_class(resource)
        registry = registry_type(storage_resource, strategy, store, options.clock, lifecycles.get(key))
        store.register(
            resource.storage_prefix,
            build_attributes_getter(strategy, resource.storage_version),
            namespaced=resource.namespaced,
            normalize=conversion.storage_normalizer(resource),
            default=strategy.default,
        )
        main_registries[key] = registry
        storing_registries[resource.storage_prefix, ""] = registry
        if registry.has_status:
            storing_registries[resource.storage_prefix, "status"] = StatusRegistry(
                registry, lifecycles.get((*key, "status"))
            )
    served_resources = [
        resource for resource in (*scheme.RESOURCES, *scheme.OPT_IN_RESOURCES) if is_served(resource)
    ]
    for resource in served_resources:
        for subresource in ("", "status"):
            storing_registry = (
                storing_registries.get((resource.storage_prefix, subresource)) if resource.is_stored else None
            )
            if storing_registry is None or (subresource and resource.subresource(subresource) is None):
                continue
            if resource.needs_conversion:
                storing_registry = converted.ConvertedRegistry(
                    storing_registry, resource, strategies.defaulter_for(resource)
                )
            table[resource.group, resource.version, resource.resource, subresource] = storing_registry
    table.update(subresources.build_subresource_registries(main_registries, options.token_issuer))
    table.update(
        reviews.build_review_registries(
            options.authenticator, options.authorizer, options.rule_resolver, options.api_audiences
        )
    )
    table["", "v1", "componentstatuses", ""] = component_status.ComponentStatusRegistry(
        component_status.build_probes(store)
    )
    store.register(repair.RANGES_PREFIX, lambda obj: ({}, {}), namespaced=False)
    served_keys = {(resource.group, resource.version, resource.resource) for resource in served_resources}
    table = {key: registry for key, registry in table.items() if key[:3] in served_keys}
    repairer = repair.Repairer(services, main_registries["", "events"])
    return Registries(catalog.Catalog(served_resources, table), repairer, options.clock)


def _is_stored_by_other_version(resource: scheme.Resource) -> bool:
    """Whether another served version of this resource does the storing."""
    return resource.needs_conversion and scheme.storage_resource(resource) is not None


def _storage_resource(resource: scheme.Resource) -> scheme.Resource:
    """The resource in the version that etcd holds, which may be one that is not served."""
    group, _, version = resource.storage_version.rpartition("/")
    return msgspec.structs.replace(resource, group=group, version=version)
