"""The gRPC client for a DRA driver.

Source: k8s.io/kubelet/pkg/apis/dra/v1, kubernetes pkg/kubelet/cm/dra/manager.go (messages).
"""

import asyncio
import time
from typing import Final

from google.protobuf.message import Message

from control_plane.api import meta
from control_plane.lib.grpc import messages
from control_plane.lib.grpc.channel import Channel
from control_plane.lib.grpc.status import Code, RpcError
from control_plane.node.kubelet import metrics
from control_plane.node.kubelet.resource_claims.proto import dra_pb2 as dra

_SERVICE: Final = "/k8s.io.kubelet.pkg.apis.dra.{}/"
#: Supported services in order of preference. Their messages are identical.
VERSIONS: Final = ("v1.DRAPlugin", "v1beta1.DRAPlugin")
_TIMEOUT: Final = 45.0


class ClaimError(Exception):
    """A ResourceClaim could not be prepared or unprepared."""


class Driver:
    """A connection to one DRA driver instance. Calls raise ClaimError."""

    def __init__(self, name: str, socket: str, version: str = VERSIONS[0]) -> None:
        self.name, self.socket = name, socket
        #: The gRPC service for device health. It is empty if this instance reports none.
        self.health_service = ""
        self._grpc_service = _SERVICE.format(version)
        self._channel = Channel(f"unix://{socket}")

    async def close(self) -> None:
        await self._channel.close()

    async def is_reachable(self) -> bool:
        """Whether the driver's socket accepts connections."""
        try:
            _, writer = await asyncio.open_unix_connection(self.socket)
        except OSError:
            return False
        writer.close()
        return True

    async def prepare(self, namespace: str, name: str, uid: str) -> list[dra.Device]:
        claim = dra.Claim(namespace=namespace, name=name, uid=uid)
        request = dra.NodePrepareResourcesRequest(claims=[claim])
        response = await self._call_driver("NodePrepareResources", request, dra.NodePrepareResourcesResponse)
        results = response.claims
        if uid not in results:
            raise ClaimError("NodePrepareResources skipped 1 ResourceClaims")
        if results[uid].error:
            raise ClaimError(f"NodePrepareResources failed for ResourceClaim {name}: {results[uid].error}")
        return list(results[uid].devices)

    async def unprepare(self, namespace: str, name: str, uid: str) -> None:
        claim = dra.Claim(namespace=namespace, name=name, uid=uid)
        request = dra.NodeUnprepareResourcesRequest(claims=[claim])
        response = await self._call_driver(
            "NodeUnprepareResources", request, dra.NodeUnprepareResourcesResponse
        )
        results = response.claims
        if uid not in results:
            raise ClaimError("NodeUnprepareResources skipped 1 ResourceClaims")
        if results[uid].error:
            raise ClaimError(f"NodeUnprepareResources failed for ResourceClaim {name}: {results[uid].error}")

    async def _call_driver[ResponseT: Message](
        self, method: str, request: Message, response_type: type[ResponseT]
    ) -> ResponseT:
        start_time, code = time.perf_counter(), Code.OK
        try:
            data = await self._channel.unary(
                self._grpc_service + method, request.SerializeToString(), _TIMEOUT
            )
            return messages.decode(response_type, data)
        except RpcError as error:
            code = error.code
            raise ClaimError(f"{method}: {error.go_message}") from error
        finally:
            seconds = time.perf_counter() - start_time
            metrics.CLAIM_CALLS.labels(self.name, self._grpc_service + method, code.name).observe(seconds)


def drivers_of(claim: meta.Object) -> list[str]:
    """Returns the drivers of a ResourceClaim's allocated devices."""
    allocation = (claim.get("status") or {}).get("allocation") or {}
    results = (allocation.get("devices") or {}).get("results") or ()
    return list(dict.fromkeys(result["driver"] for result in results))
