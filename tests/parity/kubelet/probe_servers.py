"""The servers that receive all pods' probes and hooks. The last segment of a path is the pod's name."""

import asyncio
import json
import re
from typing import Any

import grpc.aio

from tests.parity.kubelet import http_responses
from tests.parity.kubelet.runtime import PodRecord
from tests.parity.kubelet.scenarios import GRPC_PORT, NODE_IP, PROBE_PORT

_RAW_RESPONSES = http_responses.ACCEPTED | http_responses.REJECTED | http_responses.BROKEN_BODIES
_LOCATIONS = {
    "relative": "../echo/{pod}",
    "absolute": "http://{address}/echo/{pod}",
    "elsewhere": "http://192.0.2.99/",
    "loop": "/redirect-loop/{pod}",
    "scheme": "ftp://{address}/",
    "nowhere": "",
}


class ProbeServers:
    def __init__(self, records: dict[str, PodRecord]) -> None:
        self._records = records
        #: What the path /manifests serves, by pod name.
        self.manifests: dict[str, Any] = {}

    async def start(self) -> None:
        self._http = await asyncio.start_server(self._serve_http, "0.0.0.0", PROBE_PORT, backlog=1000)
        self._grpc = grpc.aio.server()
        handlers = {"Check": grpc.unary_unary_rpc_method_handler(_check_health)}
        service = grpc.method_handlers_generic_handler("grpc.health.v1.Health", handlers)
        self._grpc.add_generic_rpc_handlers((service,))
        self._grpc.add_insecure_port(f"0.0.0.0:{GRPC_PORT}")
        await self._grpc.start()

    async def stop(self) -> None:
        await self._grpc.stop(0)

    async def _serve_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if await reader.readexactly(1) == b"G":
                head = "G" + (await reader.readuntil(b"\r\n\r\n")).decode()
                writer.write(self._respond(head, writer.get_extra_info("sockname")[0]))
            else:  # A TLS handshake or HTTP/2 arrives in one piece.
                await reader.read(1 << 16)
                writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        except asyncio.IncompleteReadError, ConnectionError:
            pass  # The kubelet has stopped the probe.
        finally:
            writer.close()

    def _respond(self, head: str, address: str) -> bytes:
        """A request succeeds only if it was sent to an address of its pod."""
        path = head.split()[1].partition("?")[0]
        if path == "/manifests":
            pod_list = {"apiVersion": "v1", "kind": "PodList", "items": list(self.manifests.values())}
            return http_responses.OK + b"\r\n" + json.dumps(pod_list).encode()
        kind, name = path.split("/")[1], path.rpartition("/")[2]
        record = self._records[name]
        if address not in (record.addresses or [NODE_IP]):
            return b"HTTP/1.1 421 Status\r\nContent-Length: 0\r\n\r\n"
        if kind == "raw":
            return _RAW_RESPONSES[path.split("/")[2]]
        if kind.startswith("redirect-"):
            location = _LOCATIONS[kind.removeprefix("redirect-")].format(
                pod=name, address=f"{address}:{PROBE_PORT}"
            )
            return f"HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\nmoved".encode()
        if kind == "echo":
            record.http_requests.add(re.sub(r"(?<=kube-probe)/\S*", "", head).replace("\r\n", " | "))
        if kind == "hook":
            record.calls.append("HTTP hook")
        return b"HTTP/1.1 200 Status\r\nContent-Length: 0\r\n\r\n"


async def _check_health(request: bytes, context: Any) -> bytes:
    """The service's name is the result: a serving status, or a gRPC code in capitals."""
    service = request[2:].decode()
    if service.isupper():
        await context.abort(grpc.StatusCode[service], "scripted")
    return {"": b"\x08\x01", "not-serving": b"\x08\x02", "unknown": b""}[service]
