"""How CSI drivers register and deregister, and the tokens and statistics that go with them."""

import json
import os
from typing import Any

from google.protobuf.message import Message

from control_plane.api import resources
from control_plane.lib.grpc.server import Server
from control_plane.node.kubelet.volumes.csi.proto import csi_pb2 as csi
from control_plane.node.kubelet.volumes.csi.proto import registration_pb2 as registration
from tests.parity.kubelet.node import ROOT_DIRECTORY
from tests.parity.kubelet.runtime import grpc_methods
from tests.parity.kubelet.scenarios import NODE
from tests.parity.kubelet_node import pressure, volumes
from tests.parity.kubelet_node.session import Session

_TOKENS = "csi.storage.k8s.io/serviceAccount.tokens"


class Driver:
    """Reports the ``node_info`` fields that it is given. ``errors`` has the results of its registrations."""

    def __init__(self, name: str, kind: str = "CSIPlugin", version: str = "1.0.0", **node_info: Any) -> None:
        self._info = registration.PluginInfo(type=kind, name=f"{name}.test", supported_versions=[version])
        self._node_info = {"node_id": f"{name}-id", **node_info}
        self.socket = ROOT_DIRECTORY / "plugins_registry" / name / "csi.sock"
        self.errors: list[str] = []
        self.publish_requests: list[csi.NodePublishVolumeRequest] = []

    async def start(self) -> None:
        self.socket.parent.mkdir()
        methods = grpc_methods(self, "csi.v1.Node", "pluginregistration.Registration")
        await Server(methods).start(str(self.socket))

    def GetInfo(self, _: Any) -> Message:
        return self._info

    def NotifyRegistrationStatus(self, request: registration.RegistrationStatus) -> None:
        self.errors.append(request.error)

    def NodeGetInfo(self, _: Any) -> Message:
        return csi.NodeGetInfoResponse(**self._node_info)

    def NodeGetCapabilities(self, _: Any) -> Message:
        return csi.NodeGetCapabilitiesResponse(capabilities=[{"rpc": {"type": "GET_VOLUME_STATS"}}])

    def NodePublishVolume(self, request: csi.NodePublishVolumeRequest) -> None:
        os.makedirs(request.target_path, exist_ok=True)
        self.publish_requests.append(request)

    def NodeGetVolumeStats(self, _: Any) -> Message:
        return csi.NodeGetVolumeStatsResponse(
            usage=[{"unit": "BYTES", "total": 9, "used": 4, "available": 5}]
        )


async def drivers(session: Session) -> None:
    async def published() -> dict[str, Any]:
        metadata, spec = (
            session.node["metadata"],
            (await session.client.get(resources.CSI_NODES, NODE))["spec"],
        )
        return {
            "drivers": {entry["name"]: entry for entry in spec.get("drivers") or ()},
            "ids": metadata["annotations"].get("csi.volume.kubernetes.io/nodeid"),
            "zone": metadata["labels"].get("example.test/zone"),
        }

    async def volume_stats() -> list[Any]:
        pods = (await session.get_from_kubelet("/stats/summary")).json()["pods"] or ()
        return [entry | {"time": ""} for pod in pods for entry in pod.get("volume", ())]

    token_requests = [{"audience": "vault"}, {"audience": ""}]
    spec = {"volumeLifecycleModes": ["Ephemeral"], "tokenRequests": token_requests, "requiresRepublish": True}
    await session.client.create(resources.CSI_DRIVERS, {"metadata": {"name": "zoned.test"}, "spec": spec})
    await session.start_kubelet(**pressure.SETTINGS)
    candidates = {
        "zoned": {
            "accessible_topology": {"segments": {"example.test/zone": "a"}},
            "max_volumes_per_node": 1 << 40,
        },
        "plain": {"version": "v1.2.0", "max_volumes_per_node": -1},
        "other-zone": {"accessible_topology": {"segments": {"example.test/zone": "b"}}},
        "no-id": {"node_id": ""},
        "old": {"version": "0.3.0"},
        "unknown-kind": {"kind": "OtherPlugin"},
    }
    started = {name: Driver(name, **fields) for name, fields in candidates.items()}
    for driver in started.values():
        await driver.start()
        await session.until(lambda driver=driver: driver.errors)
    await session.record("accepted", lambda: {name: not item.errors[0] for name, item in started.items()}, 0)
    await session.record("published", published)

    await session.run_pod("user", **volumes.mounting({"csi": {"driver": "zoned.test"}}))
    await session.until(volume_stats)
    await session.record("statistics", volume_stats, 0)
    tokens = json.loads(started["zoned"].publish_requests[0].volume_context[_TOKENS])
    await session.record("tokens", lambda: {audience: sorted(token) for audience, token in tokens.items()}, 0)
    await session.client.patch(resources.PODS, "user", {"metadata": {"labels": {"a": "b"}}}, "default")
    await session.until(lambda: len(started["zoned"].publish_requests) > 1)

    started["plain"].socket.unlink()
    await session.until(lambda: "plain" not in str(session.node["metadata"]["annotations"]))
    await session.record("published after deregistration", published)
