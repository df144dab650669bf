"""Serves the resource, custom and external metrics APIs behind APIServices, with what each case scripts."""

import asyncio
import contextlib
import json
import ssl
from collections import defaultdict
from urllib.parse import parse_qsl, unquote, urlsplit

#: The version of each group, and the kind of its lists.
_APIS = {
    "metrics.k8s.io": ("v1beta1", "PodMetricsList"),
    "custom.metrics.k8s.io": ("v1beta2", "MetricValueList"),
    "external.metrics.k8s.io": ("v1beta1", "ExternalMetricValueList"),
}


class MetricsApis:
    def __init__(self) -> None:
        #: By namespace, the items for the last segment of a path, which is ``pods`` or a metric's name.
        self.items: dict[str, dict[str, list[dict]]] = defaultdict(dict)
        #: By namespace, the path and query of each request.
        self.requests: dict[str, set[str]] = defaultdict(set)

    async def start(self, case) -> None:
        """Registers the APIs, which are served until the event loop ends."""
        self.items.clear()
        self.requests.clear()
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*case.cluster.server.pki.issue("metrics", sans=("localhost",)))
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=tls)
        self._task = asyncio.create_task(server.serve_forever())
        await case.create("Namespace", case.namespace)
        await case.create("Service", "metrics", spec={"type": "ExternalName", "externalName": "localhost"})
        service = {"namespace": case.namespace, "name": "metrics", "port": server.sockets[0].getsockname()[1]}
        for group, (version, _) in _APIS.items():
            spec = {"group": group, "version": version, "service": service, "insecureSkipTLSVerify": True}
            spec |= {"groupPriorityMinimum": 100, "versionPriority": 100}
            await case.create("APIService", f"{version}.{group}", spec=spec)
            await case.wait_for("APIService", f"{version}.{group}", "status.conditions.0.status", "True")

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        closed = (asyncio.IncompleteReadError, OSError, asyncio.CancelledError)
        with contextlib.suppress(*closed):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                response = self._respond(head.split()[1].decode())
                missing = {"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": 404}
                body = json.dumps(response or missing | {"reason": "NotFound", "message": "no such metric"})
                status = "200 OK" if response else "404 Not Found"
                headers = f"Content-Type: application/json\r\nContent-Length: {len(body)}"
                writer.write(f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}".encode())
        writer.transport.abort()

    def _respond(self, target: str) -> dict | None:
        url = urlsplit(target)
        match [unquote(segment) for segment in url.path.split("/")[1:]]:
            case ["apis", group, version]:
                resource = {"name": "pods", "kind": "Metrics", "namespaced": True, "verbs": ["get"]}
                listing = {"groupVersion": f"{group}/{version}", "resources": [resource]}
                return {"apiVersion": "v1", "kind": "APIResourceList", **listing}
            case ["apis", group, version, "namespaces", namespace, *rest]:
                query = sorted(f"{key}={value}" for key, value in parse_qsl(url.query) if key != "timeout")
                self.requests[namespace].add(" ".join((group, "/".join(rest), *query)))
                if (items := self.items[namespace].get(rest[-1])) is not None:
                    return {"apiVersion": f"{group}/{version}", "kind": _APIS[group][1], "items": items}
        return None
