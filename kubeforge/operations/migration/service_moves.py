"""Gives Services other cluster IPs, and keeps their old ones working through alias Services.

A cluster IP cannot change, except by way of the type ExternalName. Unlike deleting the Service, that keeps
its UID, and with it everything that it owns. The first update saves the spec in an annotation, so any later
run can finish the move. The annotation is signed, because tenants can write it, and what it contains is
restored with the administrator's permissions.
"""

from __future__ import annotations

import asyncio
import base64
import copy
import hashlib
import hmac
import ipaddress
import itertools
import json
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from http import HTTPStatus

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import load_balancer_annotations, meta
from control_plane.api.meta import Object
from control_plane.api.resources import ENDPOINT_SLICES, SERVICES
from control_plane.client import rest
from kubeforge import errors, progress
from kubeforge.config import families
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.waiting import ProgressTimeout

SAVED_ANNOTATION = "kubeforge.io/service-before-move"
ALIAS_LABEL = "kubeforge.io/old-cluster-ip"
API_SERVICE, DNS_SERVICE = meta.ObjectKey("default", "kubernetes"), meta.ObjectKey("kube-system", "kube-dns")
STALL_SECONDS = 60.0
_MAX_ANNOTATIONS_BYTES = 256 * 1024
"""The API's limit for all annotations of an object."""
_SERVICE_NAME_LABEL = "kubernetes.io/service-name"
_ALIAS_FIELDS = (
    *("selector", "publishNotReadyAddresses"),
    *("sessionAffinity", "sessionAffinityConfig", "internalTrafficPolicy", "trafficDistribution"),
)


class _Saved(msgspec.Struct, frozen=True, kw_only=True):
    """A Service before its move. `earlier_ips` are those that it had before a move that is being reversed."""

    spec: Object
    managed_fields: list[Object]
    earlier_ips: list[str]
    pinned_external_ips: list[str]


class _TooLarge(Exception):
    """A Service's spec does not fit into its annotations."""


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """Where Services belong.

    Addresses in `old` move to `new`, unless they are in `kept`. `fixed` has the Services that need a
    particular address, and `successors` the addresses whose Service needs one, whatever its name is.
    `pins_load_balancers` says that `metal_load_balancer` assigns external addresses.
    `secret` is the same on all admin hosts, and signs the annotation.
    """

    old: families.Networks
    new: families.Networks
    kept: tuple[families.Network, ...] = ()
    fixed: Mapping[meta.ObjectKey, families.Address] = {}
    successors: Mapping[families.Address, families.Address] = {}
    cluster_domain: str = "cluster.local"
    pins_load_balancers: bool = False
    secret: bytes = b""

    def sign(self, service: Object, text: str) -> str:
        """Return the annotation's value, which is valid for this Service in this change and its reversal."""
        subject = [SAVED_ANNOTATION, *sorted(map(str, (self.old, self.new))), meta.uid_of(service), text]
        return f"{hmac.new(self.secret, json.dumps(subject).encode(), 'sha256').hexdigest()} {text}"

    def saved(self, service: Object) -> _Saved | None:
        """Return what an unfinished move has saved."""
        value = meta.annotations_of(service).get(SAVED_ANNOTATION, "")
        text = value.partition(" ")[2]
        is_ours = text and hmac.compare_digest(value.encode(), self.sign(service, text).encode())
        if not is_ours:
            return None
        content = text if text.startswith("{") else zlib.decompress(base64.b64decode(text))
        return msgspec.json.decode(content, type=_Saved)

    def annotate(self, service: Object, annotations: Mapping[str, str], saved: _Saved) -> dict[str, str]:
        """Add `saved` to the annotations, compressed only if necessary, as older releases cannot read that.

        Raises: _TooLarge.
        """
        text = json.dumps(msgspec.to_builtins(saved))
        for value in (text, base64.b64encode(zlib.compress(text.encode())).decode()):
            result = {**annotations, SAVED_ANNOTATION: self.sign(service, value)}
            if sum(len(f"{name}{item}".encode()) for name, item in result.items()) <= _MAX_ANNOTATIONS_BYTES:
                return result
        raise _TooLarge

    def _required_address(self, key: meta.ObjectKey, address: families.Address) -> families.Address | None:
        fixed = self.fixed.get(key)
        return fixed if fixed and fixed.version == address.version else self.successors.get(address)

    def is_outdated(self, key: meta.ObjectKey, address: families.Address) -> bool:
        if fixed := self._required_address(key, address):
            return address != fixed
        is_kept = address in self.new or any(address in network for network in self.kept)
        return address in self.old and not is_kept

    def must_move(self, service: Object) -> bool:
        key = meta.key_of(service)
        return not is_alias(service) and (
            self.saved(service) is not None
            or any(self.is_outdated(key, address) for address in cluster_ips(service["spec"]))
        )

    def candidates(self, key: meta.ObjectKey, address: families.Address) -> Iterator[families.Address]:
        """Yield new addresses: the one at the same position, and then from the end of the range."""
        if fixed := self._required_address(key, address):
            yield fixed
            return
        old, new = (
            next(network for network in networks.all_networks if network.version == address.version)
            for networks in (self.old, self.new)
        )
        offset, last = int(address) - int(old[0]), new.num_addresses - 2
        for position in itertools.chain([offset] if 0 < offset <= last else [], range(last, 0, -1)):
            if new[position] not in (*self.fixed.values(), *self.successors.values()):
                yield new[position]


def cluster_ips(spec: Object) -> list[families.Address]:
    return [ipaddress.ip_address(text) for text in spec.get("clusterIPs") or () if text != "None"]


def is_alias(service: Object) -> bool:
    return ALIAS_LABEL in meta.labels_of(service) and meta.name_of(service).startswith("kubeforge-moved-")


def alias_name(name: str) -> str:
    return f"kubeforge-moved-{hashlib.sha256(name.encode()).hexdigest()[:12]}"


def external_ips(service: Object) -> list[str]:
    ingresses = service.get("status", {}).get("loadBalancer", {}).get("ingress") or ()
    return [ingress.get("ip") or ingress.get("hostname", "") for ingress in ingresses]


def is_metal_service(service: Object) -> bool:
    return service["spec"].get("loadBalancerClass") in (None, load_balancer_annotations.CLASS)


async def move_services(
    api: rest.Client, target: Target, reporter: progress.Reporter, *, keeps_old_ips: bool = True
) -> None:
    """Move all Services that are not where they belong, including those that are created meanwhile.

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
                if SAVED_ANNOTATION in meta.annotations_of(service):
                    reporter.note(
                        f"warning: Service {meta.key_of(service)} has an annotation {SAVED_ANNOTATION} that "
                        "KubeForge did not write, which is ignored"
                    )
            return
        mover = _Mover(api, target, reporter.note, services, keeps_old_ips=keeps_old_ips)
        for number, key in enumerate(outdated, 1):
            reporter.step("", f"moving Service {key} ({number} of {len(outdated)})")
            if not await mover.move(key):
                skipped.add(key)
    raise errors.VerifyError(
        f"Services keep getting addresses in {target.old}, such as {outdated[0]}",
        hint="remove clusterIP from their manifests, or pause what applies them, and run kubeforge up again",
    )


async def delete_aliases(api: rest.Client) -> None:
    """Delete the alias Services. The garbage collector deletes their EndpointSlices."""
    for service in filter(is_alias, (await api.list(SERVICES, label_selector=ALIAS_LABEL)).items):
        await _delete_service(api, meta.key_of(service))


async def _delete_service(api: rest.Client, key: meta.ObjectKey) -> None:
    try:
        await api.delete(SERVICES, key.name, key.namespace)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise


async def _get_service(api: rest.Client, key: meta.ObjectKey) -> Object | None:
    try:
        return await api.get(SERVICES, key.name, key.namespace)
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise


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
        self._used = {address for service in services for address in cluster_ips(service["spec"])}

    async def move(self, key: meta.ObjectKey) -> bool:
        """Move a Service, or return False if it has to be skipped. Raises: errors.VerifyError."""
        timeout, problem = ProgressTimeout(STALL_SECONDS, shortest_pause=0.05), ""
        while not timeout.is_expired:
            try:
                service = await _get_service(self._api, key)
                if service is None or not self._target.must_move(service):
                    return True
                if not (problem := await self._advance(service)):
                    problem = "something keeps changing it back"
                    continue
            except _TooLarge:
                self._note(
                    f"warning: Service {key} keeps its old address, which may stop working, because its "
                    "annotations have no space left to save its spec; recreate it"
                )
                return False
            except rest.Unavailable as error:
                problem = admin_client.failure_reason(error)
            except api_errors.StatusError as error:
                problem = error.message
                if "already allocated" in problem:
                    services = (await self._api.list(SERVICES)).items
                    self._used = {address for item in services for address in cluster_ips(item["spec"])}
                elif "exceeded quota" in problem:
                    pass  # A quota still counts the load balancer or node ports that were just released.
                elif error.code in (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN):
                    break
            await asyncio.sleep(timeout.poll_interval)
        raise errors.VerifyError(
            f"Service {key} cannot get its new address: {problem}",
            hint="correct that, for example in an admission policy, and run kubeforge up again",
        )

    async def _advance(self, service: Object) -> str:
        """Make the next update. Return what there is to wait for, if anything."""
        if not (saved := self._target.saved(service)):
            await self._release_address(service)
        elif service["spec"]["type"] == "ExternalName":
            if problem := await self._replace_alias(service, saved):
                return problem
            await self._take_address(service, saved)
        elif (
            saved.pinned_external_ips
            and service["spec"]["type"] == "LoadBalancer"
            and not external_ips(service)
        ):
            return f"it has not got {' and '.join(saved.pinned_external_ips)} back"
        else:
            await self._remove_traces(service, saved)
        return ""

    async def _release_address(self, service: Object) -> None:
        key, annotations = meta.key_of(service), dict(meta.annotations_of(service))
        # A policy that is newer than the Service might not let it have its spec back.
        await self._api.raw(
            "PUT",
            SERVICES.path(key.namespace, key.name),
            params={"dryRun": "All"},
            body=msgspec.json.encode(service),
            content_type="application/json",
        )
        alias = await _get_service(self._api, key._replace(name=alias_name(key.name)))
        can_pin = self._target.pins_load_balancers and is_metal_service(service)
        pins = (
            external_ips(service)
            if can_pin and load_balancer_annotations.ADDRESSES not in annotations
            else []
        )
        saved = _Saved(
            spec=service["spec"],
            managed_fields=service["metadata"].get("managedFields") or [],
            earlier_ips=alias["spec"].get("clusterIPs", []) if alias else [],
            pinned_external_ips=pins,
        )
        if pins:
            annotations[load_balancer_annotations.ADDRESSES] = ",".join(pins)
        annotations = self._target.annotate(service, annotations, saved)
        # With its selector and ports, the Service keeps its EndpointSlices.
        spec = {
            "type": "ExternalName",
            "externalName": f"{alias_name(key.name)}.{key.namespace}.svc.{self._target.cluster_domain}",
            "selector": service["spec"].get("selector"),
            "ports": _without_node_ports(service["spec"]),
            # DenyServiceExternalIPs would not let it have these back.
            "externalIPs": service["spec"].get("externalIPs"),
        }
        await self._api.update(
            SERVICES, {**meta.with_metadata(service, annotations=annotations), "spec": spec}
        )
        self._used -= set(cluster_ips(saved.spec))

    async def _replace_alias(self, service: Object, saved: _Saved) -> str:
        """Serve the old addresses. Return what there is to wait for, if anything."""
        key = meta.key_of(service)
        alias_key = key._replace(name=alias_name(key.name))
        alias = await _get_service(self._api, alias_key)
        # The Service itself keeps the addresses that need not change.
        moving = [address for address in cluster_ips(saved.spec) if self._target.is_outdated(key, address)]
        if alias and cluster_ips(alias["spec"]) != moving:
            await _delete_service(self._api, alias_key)
            self._used -= set(cluster_ips(alias["spec"]))
            alias = None
        if not (moving and self._keeps_old_ips):
            return ""
        try:
            alias = alias or await self._api.create(SERVICES, _alias(key, saved.spec, moving))
            self._used |= set(cluster_ips(alias["spec"]))
            if not saved.spec.get("selector"):
                await self._copy_endpoints(key, alias)
        except api_errors.StatusError as error:
            if error.code >= HTTPStatus.TOO_MANY_REQUESTS:
                raise
            if "already allocated" in error.message and (holder := await self._take_back(moving)):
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
                    await _delete_service(self._api, key)
                else:
                    await _Mover(self._api, self._target, self._note, services, keeps_old_ips=False).move(key)
                return key
        return None

    async def _copy_endpoints(self, key: meta.ObjectKey, alias: Object) -> None:
        name, selector = meta.name_of(alias), f"{_SERVICE_NAME_LABEL}={key.name}"
        slices = (await self._api.list(ENDPOINT_SLICES, key.namespace, label_selector=selector)).items
        owner = {"apiVersion": "v1", "kind": "Service", "name": name, "uid": meta.uid_of(alias)}
        labels = {_SERVICE_NAME_LABEL: name, "endpointslice.kubernetes.io/managed-by": "kubeforge.io"}
        for number, endpoint_slice in enumerate(slices):
            # The garbage collector may not have deleted the copies of an earlier alias yet.
            copy_name = f"{name}-{owner['uid'][:8]}-{number}"
            body = {
                "apiVersion": ENDPOINT_SLICES.api_version,
                "kind": ENDPOINT_SLICES.kind,
                "metadata": {"name": copy_name, "labels": labels, "ownerReferences": [owner]},
                **{field: endpoint_slice.get(field) for field in ("addressType", "endpoints", "ports")},
            }
            await self._api.patch(
                ENDPOINT_SLICES,
                copy_name,
                body,
                key.namespace,
                patch_type=rest.APPLY,
                field_manager=admin_client.FIELD_MANAGER,
                force=True,
            )

    async def _take_address(self, service: Object, saved: _Saved) -> None:
        key = meta.key_of(service)
        earlier = [ipaddress.ip_address(text) for text in saved.earlier_ips]
        addresses = [self._new_address(key, address, earlier) for address in cluster_ips(saved.spec)]
        spec = copy.deepcopy(saved.spec) | {
            "clusterIP": str(addresses[0]),
            "clusterIPs": list(map(str, addresses)),
        }
        await self._api.update(SERVICES, {**service, "spec": spec})
        self._used |= set(addresses)

    def _new_address(
        self, key: meta.ObjectKey, address: families.Address, earlier: Collection[families.Address]
    ) -> families.Address:
        target = self._target
        if not target.is_outdated(key, address):
            return address
        preferred = [
            ip for ip in earlier if ip.version == address.version and not target.is_outdated(key, ip)
        ]
        for candidate in itertools.chain(preferred, target.candidates(key, address)):
            if candidate not in self._used:
                return candidate
        raise errors.VerifyError(
            f"{target.new} has no free address for Service {key}",
            hint="delete a Service that has one, and run kubeforge up again",
        )

    async def _remove_traces(self, service: Object, saved: _Saved) -> None:
        """Remove our annotations, and give the fields back to their managers."""
        ours = (
            SAVED_ANNOTATION,
            *([load_balancer_annotations.ADDRESSES] if saved.pinned_external_ips else []),
        )
        annotations = {name: text for name, text in meta.annotations_of(service).items() if name not in ours}
        # One empty entry clears the list.
        metadata = service["metadata"] | {
            "annotations": annotations,
            "managedFields": saved.managed_fields or [{}],
        }
        await self._api.update(SERVICES, {**service, "metadata": metadata})


def _without_node_ports(spec: Object) -> list[Object]:
    return [
        {key: value for key, value in port.items() if key != "nodePort"} for port in spec.get("ports") or ()
    ]


def _alias(key: meta.ObjectKey, spec: Object, addresses: Sequence[families.Address]) -> Object:
    return {
        "metadata": {
            "name": alias_name(key.name),
            "namespace": key.namespace,
            "labels": {ALIAS_LABEL: key.name},
        },
        "spec": {
            **{name: spec[name] for name in _ALIAS_FIELDS if name in spec},
            "clusterIP": str(addresses[0]),
            "clusterIPs": list(map(str, addresses)),
            "ipFamilies": [f"IPv{address.version}" for address in addresses],
            "ipFamilyPolicy": "RequireDualStack" if addresses[1:] else "SingleStack",
            "ports": _without_node_ports(spec),
        },
    }
