"""Keeps the nftables rules in sync with the NetworkPolicies, applying changes in one transaction.

A pod change recompiles only that pod's addresses, and a policy change recompiles all pods. The first sync
replaces the table atomically, so a restart leaves no gap. Without any policy, there is no table and pods are
not watched.

Once a policy is enforced, the pods that it selects are isolated from the moment they start, even after a
reboot. Their allowed traffic follows shortly. A new policy blocks new connections but not established ones.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

from prometheus_client import Histogram

from control_plane.api import meta, node_addresses
from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import ENDPOINT_SLICES, NAMESPACES, NETWORK_POLICIES, PODS
from control_plane.client import paused_namespaces
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer, Lister, SharedInformerFactory
from control_plane.component_base import nftables, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.lib.clock import Clock
from control_plane.node.network import node_informer
from control_plane.node.network.policy import families as ip
from control_plane.node.network.policy import pods as members
from control_plane.node.network.policy.families import Family
from control_plane.node.network.policy.gate import Gate
from control_plane.node.network.policy.policies import DNS_NAMESPACE, DNS_SERVICE, Policies, compile_policies
from control_plane.node.network.policy.sandboxes import Sandbox, Sandboxes
from control_plane.node.network.vrrp import SERVICE_NAME

log = logging.getLogger(__name__)

_CONFIG_HASH = "kubernetes.io/config.hash"
#: Any pod can have that annotation, with any value. A static pod's is its UID on the node.
_MAX_UID_LENGTH = 64
_BRIDGE_SETTINGS = Path("/proc/sys/net/bridge")
_RESYNC = 30.0
_RETRY = 1.0
#: Seconds to wait for related changes, normally and during a burst.
_DEBOUNCE, _BURST_DEBOUNCE = 0.01, 0.2
_BURST = 8

SYNC_SECONDS = Histogram(
    "kube_network_policy_sync_duration_seconds", "Time taken to update the NetworkPolicy rules"
)


class Enforcer:
    """The NetworkPolicy controller of one node. ``in_force`` is set after the first sync.

    ``sandboxes`` is the runtime's CNI cache directory, and ``families`` are the pods' IP families. The Node
    informer is shared with the ``NetworkAgent``. ``gate`` lets only those pods start whose rules will follow.
    """

    def __init__(
        self,
        informers: SharedInformerFactory,
        node_name: str,
        clock: Clock,
        *,
        in_force: asyncio.Event,
        sandboxes: str,
        families: Sequence[Family],
        recorder: EventRecorder | None = None,
        gate: Gate | None = None,
    ) -> None:
        self._gate = gate
        self._uids_by_local_pod: dict[ObjectKey, tuple[str, ...]] = {}
        self._recorder = recorder
        self._reported_rejections: set[tuple[str, str]] = set()
        self._ip_families = tuple(families)
        self._informers = informers
        self._policies_enforced_event = in_force
        self._node_name = node_name
        self._clock = clock
        self._node_informer = node_informer.shared_node_informer(informers)
        paused_namespaces.stand_ins.update(
            networkpolicies=paused_namespaces.deny_all_policy, pods=paused_namespaces.bare_pod
        )
        self._policy_informer = informers.informer(NETWORK_POLICIES)
        self._dns_slice_informer = informers.informer(
            ENDPOINT_SLICES, namespace=DNS_NAMESPACE, label_selector=f"{SERVICE_NAME}={DNS_SERVICE}"
        )
        self._pod_informer: Informer | None = None
        self._namespace_informer: Informer | None = None
        self._sandbox_tracker = Sandboxes(sandboxes, self._mark_dirty)
        self._nft_table_watch = TableWatch(members.TABLE, self._force_full_sync)
        self._compiled_policies: Policies | None = None
        self._addresses_by_pod: dict[ObjectKey, frozenset[str]] = {}
        #: The installed rules by address, with the shared rules under "". None if the kernel's state is
        #: unknown.
        self._applied_rulesets: dict[str, nftables.Ruleset] | None = None
        self._is_table_removed = False
        self._dirty_addresses: set[str] = set()
        self._sync_needed_event = asyncio.Event()
        self.not_ready_reason = "network policies are not enforced yet"

    async def run(self) -> None:
        await self._node_informer.wait_for_sync()
        await self._policy_informer.wait_for_sync()
        await self._dns_slice_informer.wait_for_sync()
        self._dns_slice_informer.on_change(lambda _: self._mark_dirty({""}))
        self._node_informer.add_handler(
            on_add=self._on_node_event, on_update=lambda _, new: self._on_node_event(new)
        )
        self._policy_informer.on_change(self._on_policy_event)
        self._nft_table_watch.start()
        try:
            while True:
                self._sync_needed_event.clear()
                try:
                    await self.sync()
                    self._policies_enforced_event.set()
                    self.not_ready_reason = (
                        "" if self._applied_rulesets is None else _enable_bridge_netfilter()
                    )
                    await self._wait_for_changes()
                except subprocesses.CommandError as error:
                    self.not_ready_reason = f"network policies: {error}"
                    log.error("sync failed, rewriting all rules: %s", error)
                    self._close_gate()
                    self._force_full_sync()
                    await self._clock.sleep(_RETRY)
        finally:
            self._close_gate()
            self._nft_table_watch.stop()
            self._sandbox_tracker.stop()

    def _close_gate(self) -> None:
        if self._gate is not None:
            self._gate.release()

    async def _wait_for_changes(self) -> None:
        """Waits for a change, then briefly for related ones."""
        try:
            async with asyncio.timeout(_RESYNC):
                await self._sync_needed_event.wait()
        except TimeoutError:
            if self._applied_rulesets is not None and not await _policy_table_exists():
                self._force_full_sync()
            return
        await self._clock.sleep(_DEBOUNCE if len(self._dirty_addresses) < _BURST else _BURST_DEBOUNCE)

    def isolates_new_pods(self, cidrs: Sequence[str]) -> bool:
        """Whether a pod that starts in these ranges is isolated until its policies are in place."""
        applied = (self._applied_rulesets or {}).get("", nftables.EMPTY).elements
        needed = members.node_range_ruleset(cidrs, self._ip_families).elements
        return not self._policy_informer.lister.list() or all(
            ranges.keys() <= applied.get(name, {}).keys() for name, ranges in needed.items()
        )

    # -- what changed

    def _force_full_sync(self) -> None:
        self._applied_rulesets = None
        self._sync_needed_event.set()

    def _mark_dirty(self, addresses: set[str]) -> None:
        self._dirty_addresses |= addresses
        self._sync_needed_event.set()

    def _on_node_event(self, node: Object) -> None:
        if meta.name_of(node) == self._node_name:
            self._mark_dirty({""})

    def _on_policy_event(self, _: Object) -> None:
        self._compiled_policies = None
        self._sync_needed_event.set()

    def _on_pod_event(self, pod: Object) -> None:
        """Marks the pod's old and new addresses as dirty."""
        key = meta.key_of(pod)
        cached_pod = self._pod_lister.get_by_key(key)
        old_addresses = self._addresses_by_pod.pop(key, frozenset())
        self._uids_by_local_pod.pop(key, None)
        if cached_pod is not None:
            self._addresses_by_pod[key] = frozenset(members.addresses_of(cached_pod))
            if cached_pod["spec"].get("nodeName") == self._node_name:
                self._uids_by_local_pod[key] = _sandbox_uids(cached_pod)
        sandbox_ips = {
            address
            for address, sandbox in self._sandbox_tracker.sandbox_by_address.items()
            if sandbox.pod == key
        }
        self._mark_dirty({*old_addresses, *self._addresses_by_pod.get(key, ()), *sandbox_ips})

    def _on_pod_update(self, old: Object, new: Object) -> None:
        if _policy_relevant_fields(old) != _policy_relevant_fields(new):
            self._on_pod_event(new)

    def _on_namespace_event(self, namespace: Object) -> None:
        if meta.name_of(namespace) == DNS_NAMESPACE:
            self._mark_dirty({""})
        for pod in self._pod_lister.list(meta.name_of(namespace)):
            self._on_pod_event(pod)

    def _on_namespace_update(self, old: Object, new: Object) -> None:
        if meta.labels_of(old) != meta.labels_of(new):
            self._on_namespace_event(new)

    # -- what is

    async def _start_pod_informers(self) -> None:
        """Starts watching pods and namespaces when the first policy appears."""
        if self._pod_informer is not None:
            return
        pods = self._informers.informer(PODS, transform=_strip_pod)
        namespaces = self._informers.informer(NAMESPACES)
        pods.add_index("address", members.addresses_of)
        await pods.wait_for_sync()
        await namespaces.wait_for_sync()
        self._pod_informer, self._namespace_informer = pods, namespaces
        self._sandbox_tracker.start()
        pods.add_handler(
            on_add=self._on_pod_event, on_update=self._on_pod_update, on_delete=self._on_pod_event
        )
        namespaces.add_handler(on_add=self._on_namespace_event, on_update=self._on_namespace_update)

    @property
    def _pod_lister(self) -> Lister:
        assert self._pod_informer is not None
        return self._pod_informer.lister

    def _pod_by_address(self, address: str) -> Object | None:
        """Returns the pod whose local sandbox has the address, or else the newest pod that reports it."""
        sandbox = self._sandbox_tracker.sandbox_by_address.get(address)
        if sandbox is not None and sandbox.pod is not None:
            cached_pod = self._pod_lister.get_by_key(sandbox.pod)
            return (
                cached_pod
                if cached_pod is not None and _sandbox_belongs_to_pod(sandbox, cached_pod)
                else None
            )
        candidates = filter(members.is_subject_to_policies, self._pod_lister.by_index("address", address))
        return max(candidates, key=lambda pod: str(pod["metadata"].get("creationTimestamp")), default=None)

    def _namespace_labels_of(self, namespace: str) -> Mapping[str, str]:
        assert self._namespace_informer is not None
        return meta.labels_of(self._namespace_informer.lister.get(namespace) or {})

    def _compile_address_rules(self, address: str, policies: Policies) -> nftables.Ruleset:
        if not address:
            node = self._node_informer.lister.get(self._node_name)
            node_rules = members.node_range_ruleset(
                node_addresses.routed_pod_cidrs(node or {}), self._ip_families
            )
            dns = members.dns_server_ruleset(
                self._dns_slice_informer.lister.list(),
                self._namespace_labels_of(DNS_NAMESPACE),
                policies,
                self._ip_families,
            )
            return nftables.merge_rulesets((policies.ruleset, node_rules, dns))
        if ip.family_of(address) not in self._ip_families:
            return nftables.EMPTY
        sandbox = self._sandbox_tracker.sandbox_by_address.get(address)
        if sandbox is not None and sandbox.pod is None:
            return members.unmanaged_container_ruleset(address)
        pod = self._pod_by_address(address)
        if pod is None:
            return nftables.EMPTY
        namespace_labels = self._namespace_labels_of(meta.namespace_of(pod))
        is_local = pod["spec"].get("nodeName") == self._node_name
        return members.compile_pod_ruleset(address, pod, namespace_labels, policies, is_local=is_local)

    # -- the kernel

    async def sync(self) -> None:
        """Brings the kernel up to date. Raises ``CommandError`` when nft refuses."""
        objects = self._policy_informer.lister.list()
        if not objects:
            await self._remove_table()
            if self._gate is not None:
                self._gate.remove()
            return
        if self._gate is not None:
            self._gate.require()
        await self._start_pod_informers()
        with SYNC_SECONDS.time():
            await self._apply_ruleset()
        if self._gate is not None:
            self._gate.admit(uid for uids in self._uids_by_local_pod.values() for uid in uids)

    async def _apply_ruleset(self) -> None:
        script = ""
        if self._compiled_policies is None:
            self._compiled_policies = compile_policies(self._policy_informer.lister.list(), self._ip_families)
            self._report_rejected_policies(self._compiled_policies.rejected)
            self._mark_all_dirty()
        applied_rulesets = self._applied_rulesets
        if applied_rulesets is None:
            script, applied_rulesets = members.render_base_table(self._ip_families), {}
            self._is_table_removed = False
            self._mark_all_dirty()
            log.info("writing the table %s", members.TABLE)
        dirty_addresses, self._dirty_addresses = self._dirty_addresses, set()
        fragments = {
            address: self._compile_address_rules(address, self._compiled_policies)
            for address in dirty_addresses
        }
        old_ruleset = nftables.merge_rulesets(
            applied_rulesets[address] for address in dirty_addresses if address in applied_rulesets
        )
        script += nftables.render_transaction(
            f"{members.FAMILY} {members.TABLE}", old_ruleset, nftables.merge_rulesets(fragments.values())
        )
        if script:
            await self._nft_table_watch.apply(script)
        for address, fragment in fragments.items():
            if fragment == nftables.EMPTY:
                applied_rulesets.pop(address, None)
            else:
                applied_rulesets[address] = fragment
        self._applied_rulesets = applied_rulesets

    def _report_rejected_policies(self, rejected_policies: Sequence[tuple[Object, str]]) -> None:
        """Logs each rejected policy and records an Event, once for as long as the reason stays the same."""
        for policy, reason in rejected_policies:
            if (meta.uid_of(policy), reason) in self._reported_rejections:
                continue
            message = f"the policy isolates its pods but allows no traffic: {reason}"
            log.warning("NetworkPolicy %s: %s", meta.key_of(policy), message)
            if self._recorder is not None:
                involved_object = {
                    **policy,
                    "apiVersion": NETWORK_POLICIES.api_version,
                    "kind": NETWORK_POLICIES.kind,
                }
                self._recorder.event(involved_object, "Warning", "Refused", message)
        self._reported_rejections = {(meta.uid_of(policy), reason) for policy, reason in rejected_policies}

    def _mark_all_dirty(self) -> None:
        self._dirty_addresses |= {
            "",
            *(self._applied_rulesets or ()),
            *self._sandbox_tracker.sandbox_by_address,
        }
        for addresses in self._addresses_by_pod.values():
            self._dirty_addresses |= addresses

    async def _remove_table(self) -> None:
        """Removes the table, including one from an earlier run, when there are no policies."""
        self._dirty_addresses.clear()
        self._applied_rulesets = None
        if not self._is_table_removed:
            await self._nft_table_watch.apply(members.REMOVAL)
            self._is_table_removed = True


def _sandbox_belongs_to_pod(sandbox: Sandbox, pod: Object) -> bool:
    return members.is_subject_to_policies(pod) and (not sandbox.uid or sandbox.uid in _sandbox_uids(pod))


def _sandbox_uids(pod: Object) -> tuple[str, ...]:
    """The UIDs that the pod's sandbox may have. A mirror pod matches by its config hash."""
    uids = (meta.uid_of(pod), meta.annotations_of(pod).get(_CONFIG_HASH, ""))
    return tuple(uid for uid in uids if 0 < len(uid) <= _MAX_UID_LENGTH)


async def _policy_table_exists() -> bool:
    """Cheaply checks that the table exists."""
    try:
        await subprocesses.run("nft", "list", "chain", members.FAMILY, members.TABLE, "ingress")
    except subprocesses.CommandError:
        return False
    return True


def _enable_bridge_netfilter() -> str:
    """Enables filtering of bridged packets, which programs such as libvirt or Docker may disable.

    Returns the reason if that fails. Policies then do not apply between pods on this node.
    """
    for name in ("bridge-nf-call-iptables", "bridge-nf-call-ip6tables"):
        path = _BRIDGE_SETTINGS / name
        try:
            if path.read_text().strip() != "1":
                log.warning("%s was off, so packets between pods on this node were not filtered", name)
                path.write_text("1")
        except OSError as error:
            log.error("network policies are not enforced between pods on this node: %s", error)
            return f"network policies are not enforced between pods on this node (br_netfilter): {error}"
    return ""


def _policy_relevant_fields(pod: Object) -> tuple[object, ...]:
    """Returns the parts of a pod that affect the rules."""
    return meta.labels_of(pod), pod["spec"], pod["status"]


def _strip_pod(pod: Object) -> Object:
    """Strips a Pod down to the fields that affect the rules, because every node caches all pods."""
    metadata = pod.get("metadata") or {}
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    metadata_fields = ("name", "namespace", "uid", "resourceVersion", "labels", "creationTimestamp")
    config_hash = meta.annotations_of(pod).get(_CONFIG_HASH)
    return {
        "metadata": {
            **{name: metadata[name] for name in metadata_fields if name in metadata},
            **({"annotations": {_CONFIG_HASH: config_hash}} if config_hash else {}),
        },
        "spec": {
            "nodeName": spec.get("nodeName"),
            "hostNetwork": spec.get("hostNetwork"),
            **{
                field: [
                    {"ports": container["ports"], "restartPolicy": container.get("restartPolicy")}
                    for container in spec.get(field) or ()
                    if container.get("ports")
                ]
                for field in ("containers", "initContainers")
            },
        },
        "status": {name: status.get(name) for name in ("phase", "podIP", "podIPs")},
    }
