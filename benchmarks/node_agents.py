"""Simulates the steady API load of node services for `scale.py`, with our client and informers.

Each service has its own connection, and the kubelet uses its node's identity. Informers start at a given
revision and keep only object names, because a thousand nodes' copies would not fit in memory. Watches run in
a separate process, because a real node's Lease does not wait for other nodes' handshakes.
"""

import asyncio
import contextlib
import gc
import multiprocessing
import random
import ssl
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import uvloop

from control_plane.api import meta, node_storage, resources
from control_plane.client import config, informer, rest, streams
from control_plane.lib.http.client import Pool

if TYPE_CHECKING:
    from multiprocessing.connection import Connection

    from tests.component.apiserver.running_server import RunningServer

#: Seconds between two reports of a kubelet that has nothing new to say.
_STATUS_SECONDS = 300.0
_GROUP = "bench:agents"


def watches_of_node(node: str) -> dict[str, list[tuple[resources.GroupVersionResource, dict[str, Any]]]]:
    """The resources that each service watches, with their selectors."""
    by_name = {"field_selector": f"metadata.name={node}"}
    return {
        "kubelet": [
            (resources.PODS, {"field_selector": f"spec.nodeName={node}"}),
            (resources.NODES, by_name),
            (resources.SERVICES, {}),
            (resources.RUNTIME_CLASSES, {}),
            (resources.CSI_DRIVERS, {}),
            (
                resources.CONFIG_MAPS,
                {"namespace": "default", "field_selector": "metadata.name=kube-root-ca.crt"},
            ),
        ],
        "kube-proxy": [(resources.SERVICES, {}), (resources.ENDPOINT_SLICES, {}), (resources.NODES, by_name)],
        "kube-network": [
            (resources.NODES, {"skip_routine": True}),
            (resources.NETWORK_POLICIES, {}),
            (resources.ENDPOINT_SLICES, {"namespace": "kube-system"}),
        ],
        "node-storage": [
            (resources.PERSISTENT_VOLUME_CLAIMS, {}),
            (resources.PERSISTENT_VOLUMES, {"label_selector": f"{node_storage.NODE_LABEL}={node}"}),
            (resources.STORAGE_CLASSES, {}),
        ],
    }


class Counts:
    """Counters of watch events and relists, shared by both processes."""

    def __init__(self) -> None:
        self.events, self.lists = multiprocessing.RawValue("q"), multiprocessing.RawValue("q")


class _CountingInformer(informer.Informer):
    counts: Counts

    def start_at_resource_version(self, version: str, counts: Counts) -> None:
        self._resource_version, self.counts = version, counts

    async def _relist(self) -> None:
        self.counts.lists.value += 1
        await super()._relist()

    def _apply_event(self, event_type: str, obj: meta.Object) -> None:
        self.counts.events.value += event_type != "BOOKMARK"
        self._resource_version = meta.resource_version_of(obj)


def _strip_to_identity(obj: meta.Object) -> meta.Object:
    return {"metadata": {key: obj["metadata"].get(key, "") for key in ("name", "namespace", "uid")}}


class _SharedTlsClient(rest.Client):
    """A client that shares its service's TLS contexts across nodes, as creating them is the main cost."""

    def __init__(
        self, settings: config.ClientConfig, contexts: tuple[ssl.SSLContext, ssl.SSLContext]
    ) -> None:
        super().__init__(settings)
        address = urlsplit(settings.server)
        self._pool = Pool(address.hostname, address.port, contexts[0])
        self._h2_streams = streams.Streams(self._pool, contexts[1])


class Agents:
    """The services of all nodes. With ``share``, those on a node, except the kubelet, share a connection."""

    def __init__(self, server: RunningServer, *, share: bool) -> None:
        self._share_connection = share
        self._server = server
        self._kubelet_clients: dict[str, rest.Client] = {}
        self._service_configs: dict[
            str, tuple[config.ClientConfig, tuple[ssl.SSLContext, ssl.SSLContext]]
        ] = {}
        self.counts = Counts()
        self.watches = 0
        rbac = "/apis/rbac.authorization.k8s.io/v1"
        rule = {"apiGroups": ["*"], "resources": ["*"], "verbs": ["list", "watch"]}
        maps = {**rule, "resources": ["configmaps"]}
        for name, group, permissions in (("agents", _GROUP, rule), ("maps", "system:nodes", maps)):
            role = {"metadata": {"name": name}, "rules": [permissions]}
            binding = {
                "metadata": {"name": name},
                "roleRef": {"kind": "ClusterRole", "name": name},
                "subjects": [{"kind": "Group", "name": group}],
            }
            assert server.admin.post(f"{rbac}/clusterroles", role).status == 201
            assert server.admin.post(f"{rbac}/clusterrolebindings", binding).status == 201
        joining, self._node_join_pipe = multiprocessing.Pipe(duplex=False)
        self.watchers = multiprocessing.get_context("fork").Process(
            target=lambda: uvloop.run(self._run_watch_process(joining)), daemon=True
        )
        self.watchers.start()

    def _client_config(self, user: str, group: str) -> config.ClientConfig:
        certificate, key = self._server.authority.issue(user, (group,))
        ca = str(self._server.authority.cafile)
        return config.ClientConfig(
            server=self._server.url, ca_file=ca, certificate_file=certificate, key_file=key
        )

    def _service_client(self, name: str) -> rest.Client:
        if name not in self._service_configs:
            settings = self._client_config(name, _GROUP)
            self._service_configs[name] = settings, (settings.ssl_context(), settings.ssl_context())
        return _SharedTlsClient(*self._service_configs[name])

    def kubelet(self, node: str) -> rest.Client:
        if node not in self._kubelet_clients:
            self._kubelet_clients[node] = rest.Client(
                self._client_config(f"system:node:{node}", "system:nodes")
            )
        return self._kubelet_clients[node]

    def join(self, node: str, version: str, group: asyncio.TaskGroup) -> None:
        """Start the services of one node."""
        self.kubelet(node)  # issues its certificate
        self._node_join_pipe.send((node, version))
        self.watches += sum(map(len, watches_of_node(node).values()))
        group.create_task(self._report_status_periodically(node))

    async def _run_watch_process(self, joining: Connection) -> None:
        """The main loop of the process that runs the watches."""
        self._node_join_pipe.close()
        async with asyncio.TaskGroup() as group:
            while True:
                node, version = await asyncio.to_thread(joining.recv)
                gc.freeze()  # on a machine of its own, no node would wait for all others' objects
                client = kubelet = self.kubelet(node)
                for service, watches in watches_of_node(node).items():
                    if service != "kubelet" and (client is kubelet or not self._share_connection):
                        client = self._service_client(service)
                    for resource, narrowed in watches:
                        follower = _CountingInformer(
                            client, resource, transform=_strip_to_identity, **narrowed
                        )
                        follower.start_at_resource_version(version, self.counts)
                        group.create_task(follower.run())

    async def _report_status_periodically(self, node: str) -> None:
        await asyncio.sleep(random.uniform(0, _STATUS_SECONDS))
        while True:
            ready = {"type": "Ready", "lastHeartbeatTime": meta.format_time(datetime.now(UTC))}
            with contextlib.suppress(rest.Unavailable):
                await self.kubelet(node).patch(
                    resources.NODES,
                    node,
                    {"status": {"conditions": [ready]}},
                    patch_type=rest.STRATEGIC,
                    subresource="status",
                )
            await asyncio.sleep(_STATUS_SECONDS)

    async def close(self) -> None:
        self.watchers.kill()
        self.watchers.join()
        for client in self._kubelet_clients.values():
            await client.close()
