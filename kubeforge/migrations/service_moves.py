"""Gives Services other cluster IPs, and keeps their old ones working through alias Services.

First the alias gets the same addresses and endpoints as the Service. One update then replaces the Service's
cluster IPs, and nothing else of it. Each write leaves everything reachable, whoever writes next. Only
KubeForge's API server allows these two writes. For others, see `service_ips.detour`.
"""

import ipaddress
from collections.abc import Callable, Collection, Sequence
from http import HTTPStatus

from control_plane.api import address_reassignment, load_balancer_annotations, meta
from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import SERVICES
from control_plane.client import rest
from kubeforge import api_session, errors, progress
from kubeforge.config import families
from kubeforge.objects.service_ips import aliases, detour
from kubeforge.objects.service_ips.aliases import cluster_ips, is_alias
from kubeforge.objects.service_ips.targets import Target
from kubeforge.workloads import recovery

DRY_RUN = {"dryRun": "All"}
STALL_SECONDS = 60.0
_MOST_WRITES = 10
"""For one Service. A detour needs three, unless others write too."""


class _Stuck(errors.VerifyError):
    """A Service or its alias cannot be written."""


def external_ips(service: Object) -> list[str]:
    ingresses = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    return [ingress.get("ip") or ingress.get("hostname", "") for ingress in ingresses]


def is_namespace_terminating(error: api_errors.StatusError) -> bool:
    return any(cause.get("reason") == "NamespaceTerminating" for cause in error.details.get("causes") or ())


async def move_services(
    api: rest.Client,
    target: Target,
    reporter: progress.Reporter,
    *,
    keeps_old_ips: bool = True,
    allows_downtime: bool = False,
) -> None:
    """Move all Services that are not where they belong, including those that are created meanwhile.

    A namespace's users can keep an alias from working. If the run `allows_downtime`, their Service then moves
    without one, unless it is that of the API or of DNS.

    Raises: errors.VerifyError.
    """
    skipped: set[meta.ObjectKey] = set()
    for _ in range(10):
        services = (await api.list(SERVICES)).items
        if not (
            outdated := [
                key for key in map(meta.key_of, filter(target.must_move, services)) if key not in skipped
            ]
        ):
            for service in services:
                if detour.ANNOTATION in meta.annotations_of(service):
                    reporter.note(
                        f"warning: Service {meta.key_of(service)} has an annotation {detour.ANNOTATION} that "
                        "KubeForge did not write, which is ignored"
                    )
            return
        mover = _Mover(api, target, reporter.note, services, keeps_old_ips=keeps_old_ips)
        essential = set(target.fixed) | {
            meta.key_of(service)
            for service in services
            if _addresses_of([service]) & target.successors.keys()
        }
        for number, key in enumerate(outdated, 1):
            reporter.step("", f"moving Service {key} ({number} of {len(outdated)})")
            try:
                is_moved = await mover.move(key)
            except _Stuck as error:
                if not allows_downtime or not keeps_old_ips or key in essential:
                    raise
                current = (await api.list(SERVICES)).items
                is_moved = await _Mover(api, target, reporter.note, current, keeps_old_ips=False).move(key)
                reporter.note(
                    f"warning: {error.message}; because of {recovery.DOWNTIME_FLAG}, it moved without "
                    "keeping its old address"
                )
            if not is_moved:
                skipped.add(key)
    raise errors.VerifyError(
        f"Services keep getting addresses in {target.old}, such as {outdated[0]}",
        hint="remove clusterIP from their manifests, or pause what applies them, and run kubeforge up again",
    )


async def delete_aliases(api: rest.Client) -> None:
    for service in filter(is_alias, (await api.list(SERVICES, label_selector=aliases.LABEL)).items):
        await aliases.delete(api, service)


async def _get_service(api: rest.Client, key: meta.ObjectKey) -> Object | None:
    try:
        return await api.get(SERVICES, key.name, key.namespace)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise


def _addresses_of(services: Sequence[Object]) -> set[families.Address]:
    return {address for service in services for address in cluster_ips(service["spec"])}


class _Mover:
    def __init__(
        self,
        api: rest.Client,
        target: Target,
        note: Callable[[str], None],
        services: Sequence[Object],
        *,
        keeps_old_ips: bool,
    ) -> None:
        self._api, self._target, self._note, self._keeps_old_ips = api, target, note, keeps_old_ips
        self._used = _addresses_of(services)

    async def move(self, key: meta.ObjectKey) -> bool:
        """Move a Service, or return False if it has to be skipped. Raises: errors.VerifyError."""

        def failure(problem: str) -> errors.VerifyError:
            return _Stuck(
                f"Service {key} cannot get its new address: {problem}",
                hint="correct that, for example in an admission policy, and run kubeforge up again. If only "
                f"its old address cannot be kept, {recovery.DOWNTIME_FLAG} continues without that",
            )

        wait, writes = api_session.wait_for(self._api, STALL_SECONDS, 0.05), 0
        while True:
            try:
                service = await _get_service(self._api, key)
                if service is None or not self._target.must_move(service):
                    return True
                if not (problem := await self._advance(service)):
                    if (writes := writes + 1) < _MOST_WRITES:
                        continue
                    problem = "something keeps changing it back"
            except detour.TooLarge:
                self._note(
                    f"warning: Service {key} keeps its old address, which may stop working, because its "
                    "annotations have no space left to save its spec; recreate it"
                )
                return False
            except rest.Unavailable as error:
                problem = api_session.failure_reason(error)
            except api_errors.StatusError as error:
                problem = error.message
                if "already allocated" in problem:
                    self._used = _addresses_of((await self._api.list(SERVICES)).items)
                elif "exceeded quota" in problem:
                    pass  # A quota still counts what a detour has just released.
                elif error.code in (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN):
                    raise failure(problem) from error
            await wait.sleep(problem, error=failure(problem))

    async def _advance(self, service: Object) -> str:
        """Make the next update. Return what there is to wait for, if anything."""
        key, spec = meta.key_of(service), service["spec"]
        own_aliases = await aliases.find(self._api, key)
        if saved := self._target.signer.read(service):
            return await self._continue_detour(service, saved, own_aliases)
        earlier = _addresses_of(own_aliases)
        addresses = self._target.new_ips(key, spec, self._used - earlier, earlier)
        moved = {**service, "spec": aliases.with_cluster_ips(spec, addresses)}
        if not await self._can_reassign(moved):
            await self._start_detour(service, own_aliases)
            return ""
        alias = await self._serve_old_ips(key, spec)
        if alias and not await aliases.can_take_over(self._api, service, alias):
            return f"the EndpointSlice controller has given {meta.name_of(alias)} no ready endpoint"
        await self._api.update(SERVICES, moved, params=address_reassignment.PARAMETERS)
        self._used |= set(addresses)
        if alias:
            await aliases.note_move(self._api, alias, addresses)
        await self._delete_aliases_with(own_aliases, addresses)
        return ""

    async def _can_reassign(self, moved: Object) -> bool:
        """Try the update in a dry run, so that no alias is created for a Service that cannot move."""
        try:
            await self._api.update(SERVICES, moved, params=address_reassignment.PARAMETERS | DRY_RUN)
        except api_errors.StatusError as error:
            if "may not change once set" in error.message:
                return False
            raise
        return True

    async def _serve_old_ips(self, key: meta.ObjectKey, spec: Object) -> Object | None:
        """Return the alias, if one is needed. The Service itself keeps the addresses that need not change."""
        if not self._keeps_old_ips or not (addresses := self._target.outdated_ips(key, spec)):
            return None
        try:
            alias = await aliases.ensure(self._api, key, spec, addresses)
        except api_errors.StatusError as error:
            if is_namespace_terminating(error):
                return None
            raise
        self._used |= set(addresses)
        return alias

    async def _delete_aliases_with(
        self, own_aliases: Sequence[Object], addresses: Collection[families.Address]
    ) -> None:
        for alias in own_aliases:
            if _addresses_of([alias]) & set(addresses):
                await aliases.delete(self._api, alias)

    async def _start_detour(self, service: Object, own_aliases: Sequence[Object]) -> None:
        # A policy that is newer than the Service might not let it have its spec back.
        await self._api.update(SERVICES, service, params=DRY_RUN)
        can_pin = (
            self._target.pins_load_balancers
            and service["spec"].get("loadBalancerClass") in (None, load_balancer_annotations.CLASS)
            and load_balancer_annotations.ADDRESSES not in meta.annotations_of(service)
        )
        saved = detour.Saved(
            spec=service["spec"],
            managed_fields=service["metadata"].get("managedFields") or [],
            earlier_ips=sorted(map(str, _addresses_of(own_aliases))),
            pinned_external_ips=external_ips(service) if can_pin else [],
        )
        annotated = meta.with_metadata(service, annotations=self._target.signer.annotations(service, saved))
        await self._api.update(SERVICES, detour.as_external_name(annotated, self._target.cluster_domain))
        self._used -= set(cluster_ips(saved.spec))

    async def _continue_detour(
        self, service: Object, saved: detour.Saved, own_aliases: Sequence[Object]
    ) -> str:
        key, spec = meta.key_of(service), service["spec"]
        # A manifest that was applied meanwhile may have given it another address, or the same one again.
        is_released = not set(cluster_ips(spec)) & set(self._target.outdated_ips(key, saved.spec))
        if is_released and (problem := await self._serve_released_ips(key, saved.spec)):
            return problem
        if spec["type"] == "ExternalName":
            earlier = {*map(ipaddress.ip_address, saved.earlier_ips)}
            addresses = self._target.new_ips(
                key, saved.spec, self._used - _addresses_of(own_aliases), earlier
            )
            await self._delete_aliases_with(own_aliases, addresses)
            await self._api.update(
                SERVICES, {**service, "spec": aliases.with_cluster_ips(saved.spec, addresses)}
            )
            self._used |= set(addresses)
        elif saved.pinned_external_ips and spec["type"] == "LoadBalancer" and not external_ips(service):
            return f"it has not got {' and '.join(saved.pinned_external_ips)} back"
        else:
            await self._api.update(SERVICES, detour.without_traces(service, saved))
        return ""

    async def _serve_released_ips(self, key: meta.ObjectKey, spec: Object) -> str:
        """Return what there is to wait for. A rejected alias must not leave the Service without an IP."""
        try:
            await self._serve_old_ips(key, spec)
        except api_errors.StatusError as error:
            if error.code >= HTTPStatus.TOO_MANY_REQUESTS:
                raise
            addresses = self._target.outdated_ips(key, spec)
            if "already allocated" in error.message and (holder := await self._take_back(addresses)):
                return f"Service {holder} has taken its old address"
            self._note(f"warning: the old address of Service {key} stops working now: {error.message}")
        return ""

    async def _take_back(self, addresses: Sequence[families.Address]) -> meta.ObjectKey | None:
        """Move a Service off an address that was free for a moment, or it would get another's traffic."""
        services = (await self._api.list(SERVICES)).items
        for holder in services:
            if set(addresses) & set(cluster_ips(holder["spec"])):
                key = meta.key_of(holder)
                if is_alias(holder):
                    await aliases.delete(self._api, holder)
                else:
                    await _Mover(self._api, self._target, self._note, services, keeps_old_ips=False).move(key)
                return key
        return None
