"""Serves autoscaling requests from standard input, one per line, using informer caches.

It exits when its input closes, so it never outlives its parent.
"""

import asyncio
import datetime
import logging
import sys
from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import labels_of
from control_plane.api.resources import (
    CONFIG_MAPS,
    DAEMON_SETS,
    NAMESPACES,
    NODES,
    POD_DISRUPTION_BUDGETS,
    PODS,
)
from control_plane.client.config import load_kubeconfig
from control_plane.client.events import EventRecorder
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.client.rest import Client, Unavailable
from control_plane.scheduler.volume_binder import VolumeBinder
from control_plane.services.cluster_autoscaler import decisions, status
from control_plane.services.cluster_autoscaler.messages import Request, Response
from control_plane.services.cluster_autoscaler.simulation import Cluster

log = logging.getLogger(__name__)

NAME = "cluster-autoscaler"
_SYNC_SECONDS = 20.0
_MAX_LINE_BYTES = 64 * 1024 * 1024


class Service:
    """Handles requests and remembers when each node became unneeded."""

    def __init__(self, client: Client, informers: SharedInformerFactory, recorder: EventRecorder) -> None:
        self._client = client
        self._informer_factory = informers
        self._recorder = recorder
        self._unneeded_since: Mapping[str, float] = {}
        self._node_informer: Informer[v1.Node] = informers.informer(NODES)
        self._pod_informer: Informer[v1.Pod] = informers.informer(
            PODS, field_selector="status.phase!=Succeeded,status.phase!=Failed"
        )
        self._namespace_informer = informers.informer(NAMESPACES)
        self._daemon_set_informer: Informer[v1.DaemonSet] = informers.informer(DAEMON_SETS)
        self._pdb_informer = informers.informer(POD_DISRUPTION_BUDGETS)
        self._volume_binder = VolumeBinder(client, informers, lambda _: None)

    def _namespace_labels(self, name: str) -> Mapping[str, str]:
        return labels_of(self._namespace_informer.lister.get(name) or {})

    async def handle_request(self, request: Request, now: datetime.datetime) -> Response:
        """Makes a decision and, with ``request.write``, reports it in Events and the status ConfigMap."""
        try:
            await self._informer_factory.wait_for_sync(_SYNC_SECONDS)
        except TimeoutError as error:
            return Response(problem=str(error))
        cluster = Cluster(
            nodes=self._node_informer.lister.list(),
            pods=self._pod_informer.lister.list(),
            daemon_sets=self._daemon_set_informer.lister.list(),
            budgets=self._pdb_informer.lister.list(),
            volumes=self._volume_binder.volume_cache,
            namespace_labels=self._namespace_labels,
        )
        decision = decisions.decide_scaling(cluster, request, self._unneeded_since, now)
        self._unneeded_since = decision.unneeded_since
        if request.write:
            for involved_object, event_type, reason, message in status.decision_events(
                request, decision, cluster.nodes
            ):
                self._recorder.event(involved_object, event_type, reason, message)
            try:
                await self._write_status_config_map(cluster.nodes, request, decision, now)
            except (StatusError, Unavailable) as error:
                log.warning("%s/%s: %s", status.NAMESPACE, status.NAME, error)
        return decisions.to_response(decision, request)

    async def _write_status_config_map(
        self,
        nodes: Sequence[v1.Node],
        request: Request,
        decision: decisions.Decision,
        now: datetime.datetime,
    ) -> None:
        try:
            old_config_map = await self._client.get(CONFIG_MAPS, status.NAME, status.NAMESPACE)
        except StatusError as error:
            if not is_not_found(error):
                raise
            new_config_map = status.build_status_config_map(nodes, request, decision, now, None)
            await self._client.create(CONFIG_MAPS, new_config_map, status.NAMESPACE)
            return
        new_config_map = status.build_status_config_map(nodes, request, decision, now, old_config_map)
        patch = {
            "metadata": {"annotations": new_config_map["metadata"]["annotations"]},
            "data": new_config_map["data"],
        }
        await self._client.patch(CONFIG_MAPS, status.NAME, patch, status.NAMESPACE)


async def serve(kubeconfig: str) -> None:
    """Runs until standard input ends."""
    reader = asyncio.StreamReader(limit=_MAX_LINE_BYTES)
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    try:
        async with Client(load_kubeconfig(kubeconfig), user_agent=NAME) as client:
            recorder = EventRecorder(client, NAME)
            informers = SharedInformerFactory(client)
            service = Service(client, informers, recorder)
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(informers.run(), name="informers"),
                    group.create_task(recorder.run(), name="events"),
                ]
                while line := await reader.readline():
                    request = msgspec.json.decode(line, type=Request)
                    response = await service.handle_request(request, datetime.datetime.now(datetime.UTC))
                    sys.stdout.buffer.write(msgspec.json.encode(response) + b"\n")
                    sys.stdout.buffer.flush()
                for task in tasks:
                    task.cancel()
    finally:
        transport.close()
