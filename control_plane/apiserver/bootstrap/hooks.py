"""Post-start hooks: a table of named steps, each run until it succeeds, and reported in /readyz.

Source: k8s.io/apiserver/pkg/server/hooks.go; the names are those of kubernetes/pkg/controlplane.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import msgspec

from control_plane.api import errors
from control_plane.apiserver.admission.quota import status as quota_status
from control_plane.apiserver.authentication.factory import AuthenticationOptions
from control_plane.apiserver.bootstrap import (
    authentication_info,
    flow_control,
    identity,
    kubernetes_service,
    namespaces,
    priority_classes,
    rbac,
    role_aggregation,
    token_tracking_start,
    writer,
)
from control_plane.apiserver.registry.interface import Registries
from control_plane.apiserver.storage.interface import BackendUnavailable, Store
from control_plane.component_base import sole_instance
from control_plane.lib.backoff import exponential_delays
from control_plane.lib.clock import Clock, RealClock

log = logging.getLogger(__name__)

#: The retry delays for a failed hook and the interval for checking system namespaces, in seconds.
INITIAL_RETRY_SECONDS = 0.2
MAX_RETRY_SECONDS = 5.0
NAMESPACES_INTERVAL = 60.0

type Step = Callable[[], Coroutine[Any, Any, None]]


class BootstrapOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the post-start hooks. ``endpoint_reconciler_type`` is ``lease`` or ``none``."""

    advertise_address: str
    secure_port: int = 6443
    service_cidrs: tuple[str, ...] = ("10.96.0.0/12",)
    endpoint_reconciler_type: str = "lease"
    rbac: bool = True
    is_sole: bool = False
    authentication: AuthenticationOptions = AuthenticationOptions()


class Hook(msgspec.Struct, frozen=True):
    """A post-start hook. After ``step`` succeeds, ``upkeep`` runs for the server's lifetime."""

    name: str
    step: Step
    upkeep: Step | None = None


class PostStartHooks:
    """Runs the hooks once the server is serving. Create it before the store starts."""

    def __init__(
        self,
        options: BootstrapOptions,
        store: Store,
        registries: Registries,
        clock: Clock | None = None,
    ) -> None:
        self._clock = clock or RealClock()
        object_writer = writer.Writer(registries)
        self._kubernetes_service = kubernetes_service.KubernetesService(
            kubernetes_service.ServiceOptions(
                advertise_address=options.advertise_address,
                secure_port=options.secure_port,
                service_cidrs=options.service_cidrs,
                lease=options.endpoint_reconciler_type == "lease",
                is_sole=options.is_sole,
            ),
            store,
            object_writer,
            self._clock,
        )
        server_identity = identity.Identity(store, object_writer, self._clock)
        flow_objects = flow_control.FlowControlObjects(store, object_writer, self._clock)
        quota_controller = quota_status.QuotaStatusController(store, self._clock)
        token_tracking = token_tracking_start.LegacyTokenTracking(object_writer, self._clock)
        create_namespaces = partial(namespaces.create_namespaces, object_writer)

        async def publish_authentication() -> None:
            await authentication_info.publish_authentication_info(
                object_writer, options.authentication, self._clock.now()
            )

        self.hooks: tuple[Hook, ...] = (
            Hook(
                "start-system-namespaces-controller",
                create_namespaces,
                partial(self._run_periodically, create_namespaces, "create the system namespaces"),
            ),
            *self._rbac_hooks(options, store, object_writer),
            Hook(
                "scheduling/bootstrap-system-priority-classes",
                lambda: priority_classes.create_priority_classes(object_writer),
            ),
            Hook(
                "start-cluster-authentication-info-controller",
                publish_authentication,
                partial(
                    self._run_periodically, publish_authentication, f"reconcile {authentication_info.NAME}"
                ),
            ),
            Hook(
                "start-legacy-token-tracking-controller", token_tracking.ensure_config_map, token_tracking.run
            ),
            Hook("bootstrap-controller", self._kubernetes_service.start, self._kubernetes_service.run),
            Hook("priority-and-fairness-config-producer", flow_objects.ensure_defaults, flow_objects.run),
            Hook(
                "start-kube-apiserver-identity-lease-controller",
                server_identity.renew_lease,
                partial(
                    server_identity.run,
                    sole_instance.RENEW_SECONDS if options.is_sole else identity.RENEW_INTERVAL,
                ),
            ),
            Hook(
                "start-kube-apiserver-identity-lease-garbage-collector", server_identity.delete_expired_leases
            ),
            Hook(
                "start-resource-quota-recount",
                quota_controller.recount_dirty_namespaces,
                quota_controller.run,
            ),
        )
        self._finished_hooks: set[str] = set()
        #: Set when every hook has succeeded.
        self.all_finished_event = asyncio.Event()

    def _rbac_hooks(
        self, options: BootstrapOptions, store: Store, object_writer: writer.Writer
    ) -> tuple[Hook, ...]:
        if not options.rbac:
            return ()
        aggregation = role_aggregation.Aggregation(store, object_writer, self._clock)
        return (Hook("rbac/bootstrap-roles", lambda: rbac.reconcile(object_writer), aggregation.run),)

    def readyz_checks(self) -> dict[str, Step]:
        """Returns a ``/readyz`` check for each hook, which fails until the hook has succeeded."""
        return {f"poststarthook/{hook.name}": self._make_readyz_check(hook.name) for hook in self.hooks}

    def _make_readyz_check(self, name: str) -> Step:
        async def check() -> None:
            if name not in self._finished_hooks:
                raise RuntimeError("not finished")

        return check

    async def run(self) -> None:
        """Creates the system namespaces, then runs the other hooks concurrently until cancelled."""
        first_hook, *remaining_hooks = self.hooks
        async with asyncio.TaskGroup() as task_group:

            async def run_hook(hook: Hook) -> None:
                await self._retry_until_success(hook)
                self._finished_hooks.add(hook.name)
                if hook.upkeep is not None:
                    task_group.create_task(hook.upkeep(), name=f"poststarthook/{hook.name}")

            await run_hook(first_hook)
            async with asyncio.TaskGroup() as group:
                for hook in remaining_hooks:
                    group.create_task(run_hook(hook), name=f"poststarthook/{hook.name}")
            self.all_finished_event.set()
            log.info("all post-start hooks have finished")

    async def _retry_until_success(self, hook: Hook) -> None:
        delays = exponential_delays(INITIAL_RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            try:
                await hook.step()
                return
            except* (errors.StatusError, BackendUnavailable, OSError, KeyError) as group:
                message = "; ".join(str(error) for error in group.exceptions)
                log.error("PostStartHook %r failed, trying again: %s", hook.name, message)
            await self._clock.sleep(next(delays))

    async def _run_periodically(self, step: Step, purpose: str) -> None:
        while True:
            await self._clock.sleep(NAMESPACES_INTERVAL)
            try:
                await step()
            except (errors.StatusError, BackendUnavailable, OSError) as error:
                log.error("unable to %s: %s", purpose, error)

    async def stop(self) -> None:
        """Removes this server from the endpoints of the kubernetes Service at the start of shutdown."""
        try:
            async with asyncio.timeout(2.0):
                await self._kubernetes_service.stop()
        except (errors.StatusError, BackendUnavailable, TimeoutError) as error:
            log.error("cannot remove this server from the kubernetes endpoints: %s", error)
