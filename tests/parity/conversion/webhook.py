"""A conversion and admission webhook whose behavior each scenario scripts for its own API group."""

import base64
import contextlib
import http.server
import json
import ssl
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from tests.parity.api_server import Pki

type Object = dict[str, Any]
#: The name of the number in the spec, by version.
SIZE_FIELD = {"v1": "size", "v2": "count", "v3": "amount"}


class Webhook:
    def __init__(self) -> None:
        self.url = self.ca_bundle = ""
        #: By API group: a function that changes the whole ConversionReview before it is returned.
        self.faults: dict[str, Callable[[Object], object]] = {}
        #: By API group: the objects that admission has seen.
        self.admitted: defaultdict[str, list[Object]] = defaultdict(list)

    def client_config(self, group: str) -> Object:
        return {"url": f"{self.url}/{group}", "caBundle": self.ca_bundle}

    def answer(self, group: str, review: Object) -> Object:
        request = review.pop("request")
        review["response"] = response = {"uid": request["uid"]}
        if review["kind"] == "AdmissionReview":
            self.admitted[group].append({"kind": request["kind"], "spec": request["object"].get("spec")})
            response["allowed"] = True
            if "color" not in request["object"]["spec"]:
                patch = json.dumps([{"op": "add", "path": "/spec/color", "value": "admitted"}])
                response |= {"patchType": "JSONPatch", "patch": base64.b64encode(patch.encode()).decode()}
            return review
        converted = [_convert(obj, request["desiredAPIVersion"]) for obj in request["objects"]]
        response |= {"result": {"status": "Success"}, "convertedObjects": converted}
        if fault := self.faults.get(group):
            fault(review)
        return review


def _convert(obj: Object, api_version: str) -> Object:
    old, new = (SIZE_FIELD[name.rpartition("/")[2]] for name in (obj["apiVersion"], api_version))
    if old in (obj.get("spec") or ()):
        obj["spec"][new] = obj["spec"].pop(old)
    return obj | {"apiVersion": api_version}


@contextlib.contextmanager
def running_webhook(pki: Pki) -> Iterator[Webhook]:
    webhook = Webhook()

    class Handler(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_: Any) -> None:
            """Logs nothing."""

        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            data = json.dumps(webhook.answer(self.path.partition("?")[0].strip("/"), review)).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 128

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pki.issue("webhook", sans=("127.0.0.1",)))
    with Server(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        webhook.url = f"https://127.0.0.1:{server.server_address[1]}"
        webhook.ca_bundle = base64.b64encode(pki.ca_file.read_bytes()).decode()
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield webhook
        finally:
            server.shutdown()
            thread.join()
