"""A stand-in for etcd, for running envtest on hosts without it.

It only reports its health and a data location, where `apiserver` then keeps its embedded datastore. It
imports only the standard library, because suites start one for each test package.

Source: sigs.k8s.io/controller-runtime/pkg/internal/testing/controlplane/etcd.go.
"""

import http.server
import signal
import sys
from pathlib import Path
from urllib.parse import urlsplit

DATASTORE = "/kubeforge/datastore"
_CLIENT_URLS_FLAG, _DATA_DIR_FLAG = "--listen-client-urls", "--data-dir"
_DEFAULTS = {_CLIENT_URLS_FLAG: "http://localhost:2379", _DATA_DIR_FLAG: "default.etcd"}
_HELP = f"""Stands in for etcd with KubeForge's kube-apiserver, which keeps the data itself.

  {_DATA_DIR_FLAG} PATH
  {_CLIENT_URLS_FLAG} URL
"""


def parse_etcd_flags(arguments: list[str]) -> dict[str, str]:
    """The flags that matter; the others are for a real etcd."""
    flags = dict(_DEFAULTS)
    for index, argument in enumerate(arguments):
        name, separator, value = argument.partition("=")
        name = f"--{name.lstrip('-')}"
        if name in flags:
            flags[name] = value if separator else "".join(arguments[index + 1 : index + 2])
    return flags


class _Handler(http.server.BaseHTTPRequestHandler):
    datastore = ""

    def do_GET(self) -> None:
        responses = {"/health": '{"health":"true","reason":""}', DATASTORE: self.datastore}
        response = responses.get(self.path)
        self.send_response(200 if response is not None else 404)
        self.end_headers()
        self.wfile.write((response or "only KubeForge's kube-apiserver works with this stand-in").encode())

    def log_message(self, format: str, *args: object) -> None:
        """Disable request logging."""


def main(arguments: list[str]) -> int:
    """Serve until terminated."""
    if {"--help", "-h"} & set(arguments):
        print(_HELP)
        return 0
    flags = parse_etcd_flags(arguments)
    address = urlsplit(flags[_CLIENT_URLS_FLAG].split(",")[0])
    data = Path(flags[_DATA_DIR_FLAG]).absolute()
    data.mkdir(parents=True, exist_ok=True, mode=0o700)
    _Handler.datastore = f"sqlite://{data}/state.db?_synchronous=OFF"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        server = http.server.ThreadingHTTPServer(
            (address.hostname or "localhost", address.port or 2379), _Handler
        )
    except OSError as error:
        print(f"cannot listen on {flags[_CLIENT_URLS_FLAG]}: {error.strerror}", file=sys.stderr)
        return 1
    with server:
        server.serve_forever()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
