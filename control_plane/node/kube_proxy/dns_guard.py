"""Keeps a pod's ``hostPort: 53`` from taking the queries for a cluster DNS server on this node's port 53.

Other nodes translate the DNS Service's address to this node's, so their queries look like traffic for the
hostPort. The kernel applies only the first DNAT rule that matches, so an earlier rule that changes nothing
keeps them away from it. Clients outside the cluster still reach the pod, and this node's own queries are
translated by the Service's rules before the hostPort's see them.

The table does not depend on the proxy mode. It exists only on such nodes, and only they watch all Nodes.

Source: Linux, net/netfilter/nf_nat_core.c (nf_nat_inet_fn); containernetworking/plugins, portmap.
"""

import ipaddress
import shutil
from collections.abc import Collection, Iterable
from typing import Any, Final

from control_plane.api import meta, node_addresses, validation_names
from control_plane.api.meta import Object
from control_plane.api.resources import ENDPOINT_SLICES, NODES
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.component_base import nft_command, subprocesses
from control_plane.component_base.nft_watch import TableWatch
from control_plane.lib.clock import Clock
from control_plane.node.kube_proxy.services import HEADLESS, SERVICE_NAME

TABLE: Final = "kube-proxy-dns"
_REMOVAL: Final = f"add table inet {TABLE}\ndelete table inet {TABLE}\n"
_NAMESPACE, _SERVICE, _PORT = "kube-system", "kube-dns", 53


def local_server_addresses(slices: Iterable[Object], node_name: str) -> set[str]:
    """Returns the addresses of this node on whose port 53 the DNS Service has an endpoint that is no pod."""
    return {
        str(address)
        for item in slices
        if _is_dns_slice(item) and any(port.get("port") == _PORT for port in item.get("ports") or ())
        for endpoint in item.get("endpoints") or ()
        if endpoint.get("nodeName") == node_name and not endpoint.get("targetRef") and _is_in_use(endpoint)
        for address in map(validation_names.parse_ip, endpoint["addresses"])
        if address is not None
    }


def render_table(servers: Collection[str], other_nodes: Iterable[Object]) -> str:
    """Returns a script that replaces the table, or removes it if there is nothing to protect."""
    clients: list[Any] = []
    for node in other_nodes:
        clients += map(validation_names.parse_cidr, node_addresses.pod_cidrs(node))
        clients += map(ipaddress.ip_network, node_addresses.reported_ips(node))
    rules = ""
    for server in sorted(servers):
        family, version = ("ip6", 6) if ":" in server else ("ip", 4)
        networks = ipaddress.collapse_addresses(item for item in clients if item and item.version == version)
        if sources := ", ".join(map(str, networks)):
            rules += (
                f"    {family} daddr {server} meta l4proto {{ tcp, udp }} th dport {_PORT} "
                f"{family} saddr {{ {sources} }} dnat {family} to {server}\n"
            )
    if not rules:
        return _REMOVAL
    return f"""{_REMOVAL}table inet {TABLE} {{
  comment "keeps the queries for cluster DNS away from hostPorts"
  chain prerouting {{
    type nat hook prerouting priority dstnat - 5; policy accept;
{rules}  }}
}}
"""


class DnsGuard:
    """Maintains the table. It shares the EndpointSlice informer with the proxiers."""

    def __init__(self, informers: SharedInformerFactory, node_name: str, clock: Clock) -> None:
        self._informers = informers
        self._node_name = node_name
        self._controller: Controller[str] = Controller("dns-guard", self._sync, workers=1, clock=clock)
        self._slice_informer: Informer = informers.informer(ENDPOINT_SLICES, label_selector=f"!{HEADLESS}")
        self._node_informer: Informer | None = None
        self._table_watch = TableWatch(TABLE, self._on_table_damaged)
        self._applied_script = ""

    async def run(self) -> None:
        await self._slice_informer.wait_for_sync()
        self._slice_informer.on_change(self._on_slice)
        self._request_sync()
        try:
            await self._controller.run()
        finally:
            self._table_watch.stop()

    def _request_sync(self) -> None:
        self._controller.enqueue("sync")

    def _on_slice(self, item: Object) -> None:
        if _is_dns_slice(item):
            self._request_sync()

    def _on_table_damaged(self) -> None:
        self._applied_script = ""
        self._request_sync()

    def _on_node_update(self, old: Object, new: Object) -> None:
        if (old["spec"], old["status"]) != (new["spec"], new["status"]):
            self._request_sync()

    async def _sync(self, _: str) -> None:
        servers = local_server_addresses(self._slice_informer.lister.list(_NAMESPACE), self._node_name)
        script = render_table(servers, await self._other_nodes() if servers else ())
        if script == self._applied_script or not shutil.which("nft"):
            return
        try:
            await self._table_watch.apply(script)
        except subprocesses.CommandError as error:
            raise TimeoutError(
                f"a pod with hostPort 53 could take the queries for cluster DNS: {error}"
            ) from error
        self._applied_script = script

    async def _other_nodes(self) -> list[Object]:
        """Starts watching all Nodes, and the table, when it is first called."""
        if self._node_informer is None:
            self._node_informer = self._informers.informer(NODES, transform=_strip_node, skip_routine=True)
            self._node_informer.add_handler(
                on_add=lambda _: self._request_sync(),
                on_update=self._on_node_update,
                on_delete=lambda _: self._request_sync(),
            )
            self._table_watch.start()
        await self._node_informer.wait_for_sync()
        return [node for node in self._node_informer.lister.list() if meta.name_of(node) != self._node_name]


async def remove() -> None:
    """Removes the table. Raises: CommandError."""
    if shutil.which("nft"):
        await nft_command.Nft().apply(_REMOVAL)


def _is_in_use(endpoint: Object) -> bool:
    """False while cluster-dns stands by for CoreDNS pods. One that restarts still gets the last queries."""
    conditions = endpoint.get("conditions") or {}
    return conditions.get("ready") is not False or bool(conditions.get("terminating"))


def _is_dns_slice(item: Object) -> bool:
    return (meta.namespace_of(item), meta.labels_of(item).get(SERVICE_NAME)) == (_NAMESPACE, _SERVICE)


def _strip_node(node: Object) -> Object:
    return {
        "metadata": {key: node["metadata"].get(key) for key in ("name", "uid", "resourceVersion")},
        "spec": {"podCIDRs": list(node_addresses.pod_cidrs(node))},
        "status": {"addresses": (node.get("status") or {}).get("addresses") or []},
    }
