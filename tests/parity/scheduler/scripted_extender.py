"""Scheduler extenders whose responses are set in each pod's annotations.

The annotations ``filter`` and ``prioritize`` hold the response's text. ``preempt`` names the only node whose
victims are approved. A request without an annotation fails.
"""

import contextlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

#: A pod selects an extender by requesting one of these resources.
CACHED, UNCACHED, IGNORABLE = "example.com/cached", "example.com/uncached", "example.com/ignorable"


def _response(verb: str, request: dict) -> str | None:
    text = request.get("Pod", {}).get("metadata", {}).get("annotations", {}).get(verb)
    if verb != "preempt" or text is None:
        return text
    pods = [{"uid": pod["UID"]} for pod in request["NodeNameToMetaVictims"][text]["Pods"]]
    return json.dumps({"nodeNameToMetaVictims": {text: {"pods": pods, "numPDBViolations": None}}})


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        text = _response(self.path[1:], json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        body = (text or "").encode()
        self.send_response(500 if text is None else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_) -> None:
        """Keeps the requests out of the test's output."""


@contextlib.contextmanager
def running_extenders() -> Iterator[list[dict]]:
    """Yields the ``extenders`` of a KubeSchedulerConfiguration."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        common = {f"{verb}Verb": verb for verb in ("filter", "prioritize")}
        common |= {
            "urlPrefix": f"http://127.0.0.1:{server.server_port}",
            "httpTimeout": "60s",
            "weight": 1000,
        }
        settings = {
            CACHED: {"nodeCacheCapable": True, "preemptVerb": "preempt"},
            UNCACHED: {},
            IGNORABLE: {"nodeCacheCapable": True, "ignorable": True, "bindVerb": "bind"},
        }
        try:
            yield [
                common | fields | {"managedResources": [{"name": resource, "ignoredByScheduler": True}]}
                for resource, fields in settings.items()
            ]
        finally:
            server.shutdown()
