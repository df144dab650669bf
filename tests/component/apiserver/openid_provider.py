"""An OpenID Connect provider process over TLS: ``openid_provider.py CERTIFICATE KEY STATE``.

STATE is a JSON file, read on every request: ``{"issuer": …, "keys": [JWK, …], "claims": {path: token}}``. A
test rotates keys by rewriting it. The process prints its port.
"""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any


def response_for_path(path: str, state: dict[str, Any]) -> tuple[str, bytes] | None:
    issuer = state["issuer"]
    if path in ("/.well-known/openid-configuration", "/discovery/here"):
        document = {
            "issuer": issuer,
            "jwks_uri": f"{state['url']}/keys",
            "authorization_endpoint": f"{issuer}/auth",
            "token_endpoint": f"{issuer}/token",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256", "ES256"],
        }
        return "application/json", json.dumps(document).encode()
    if path == "/keys":
        return "application/json", json.dumps({"keys": state["keys"]}).encode()
    if path in state.get("claims", {}):
        return "application/jwt", state["claims"][path].encode()
    return None


def main() -> None:
    certificate, key, state_file = sys.argv[1:]

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            response = response_for_path(self.path, json.loads(Path(state_file).read_text()))
            self.send_response(200 if response else 404)
            content_type, body = response or ("text/plain", b"not found")
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: Any) -> None:
            """Logs nothing."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    print(server.server_port, flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
