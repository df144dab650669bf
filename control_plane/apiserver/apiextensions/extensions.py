"""Wires up CRD validation, serving and controllers."""

from collections.abc import Awaitable, Callable

from control_plane.apiserver.apiextensions import controllers, crd_info, crd_registry, serving
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.registry.generic import GenericRegistry
from control_plane.apiserver.storage.interface import Store

_POST_START_HOOKS = (
    "start-apiextensions-informers",
    "start-apiextensions-controllers",
    "crd-informer-synced",
)


class Extensions:
    """CRD support. Create it before the store starts, and run it in one worker of each API server."""

    def __init__(self, store: Store, catalog: Catalog, options: serving.ServingOptions) -> None:
        generic_registry = catalog.lookup_registry(crd_info.GROUP, "v1", crd_info.RESOURCE)
        assert isinstance(generic_registry, GenericRegistry)
        catalog.install_registries(
            crd_info.GROUP, "v1", crd_info.RESOURCE, crd_registry.build_registries(generic_registry)
        )
        self.crd_publisher = serving.CrdPublisher(store, catalog, options)
        self._controller_args = (store, catalog, options.clock)
        self._controllers_started = False

    async def run(self) -> None:
        """Runs the CRD controllers until cancelled."""
        crd_controllers = controllers.Controllers(*self._controller_args)
        self._controllers_started = True
        await crd_controllers.run()

    def health_checks(self) -> dict[str, Callable[[], Awaitable[None]]]:
        """Returns the ``/readyz`` checks, under upstream's names."""

        async def check_started() -> None:
            if not self._controllers_started:
                raise RuntimeError("not finished")

        return {f"poststarthook/{name}": check_started for name in _POST_START_HOOKS}
