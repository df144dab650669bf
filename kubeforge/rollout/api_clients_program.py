"""Reports which clients have recently requested certain APIs from this machine's API server.

It is sent to a control-plane machine, so it uses only the standard library. It changes nothing.
"""

from __future__ import annotations

import base64
import glob
import gzip
import http.client
import json
import os
import re
import ssl
import sys
import time
import zlib
from collections.abc import Collection, Iterator
from contextlib import closing
from typing import Any

RECENT_SECONDS = 7 * 24 * 3600
MAX_LOG_BYTES = 2**30
MAX_CLIENTS = 1000
_OWN_USER_AGENT = "kubeforge"


def _client_context(kubeconfig: str) -> ssl.SSLContext:
    with open(kubeconfig, encoding="utf-8") as file:
        data = dict(re.findall(r"([a-z-]+)-data: *['\"]?([\w+/=]+)", file.read()))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=base64.b64decode(data["certificate-authority"]).decode())
    with open(os.memfd_create("credentials"), "wb", buffering=0) as credentials:  # keeps the key off the disk
        credentials.write(
            b"\n".join(base64.b64decode(data[key]) for key in ("client-certificate", "client-key"))
        )
        context.load_cert_chain(f"/proc/self/fd/{credentials.fileno()}")
    return context


def requested_deprecated_apis(host: str, port: int, kubeconfig: str) -> set[str]:
    """Return the deprecated APIs requested since the server started, as `group/version/resource`."""
    connection = http.client.HTTPSConnection(host, port, timeout=30, context=_client_context(kubeconfig))
    with closing(connection):
        connection.request("GET", "/metrics")
        response = connection.getresponse()
        text = response.read().decode(errors="replace")
    if response.status != 200:
        raise OSError(f"/metrics returns {response.status}")
    return {
        "{group}/{version}/{resource}".format(**dict(re.findall(r'(\w+)="([^"]*)"', labels)))
        for labels in re.findall(r"^apiserver_requested_deprecated_apis\{(.*)\} 1", text, re.MULTILINE)
    }


def _recent_lines(audit_log: str) -> Iterator[bytes]:
    """Yield the lines of the log and of its rotated files, the newest file first."""
    stem, extension = os.path.splitext(audit_log)
    remaining_bytes = MAX_LOG_BYTES
    for path in (audit_log, *sorted(glob.glob(f"{glob.escape(stem)}-*{extension}*"), reverse=True)):
        try:
            if os.path.getmtime(path) < time.time() - RECENT_SECONDS:
                return
            with gzip.open(path) if path.endswith(".gz") else open(path, "rb") as file:
                for line in file:
                    remaining_bytes -= len(line)
                    if remaining_bytes < 0:
                        return
                    yield line
        except (FileNotFoundError, EOFError, zlib.error):
            continue  # The server is rotating or compressing this file.


def audited_clients(audit_log: str, apis: Collection[str]) -> list[tuple[str, str, str, str]]:
    """Return the API, user, program and time of each client's last request to one of `apis`."""
    prefixes = re.compile("|".join(re.escape(f"/apis/{api.rpartition('/')[0]}/") for api in apis).encode())
    oldest = time.strftime("%Y-%m-%dT%H:%M", time.gmtime(time.time() - RECENT_SECONDS))
    last_requests: dict[tuple[str, str, str], str] = {}
    for line in filter(prefixes.search, _recent_lines(audit_log)):
        try:
            event = json.loads(line)
            api = "{apiGroup}/{apiVersion}/{resource}".format(**event["objectRef"])
            program = event.get("userAgent", "").partition(" ")[0]
            key = (api, event["user"].get("username", ""), program)
            received_at = event["requestReceivedTimestamp"][:16]
        except (ValueError, KeyError):
            continue  # It is a discovery request, or a line that is still being written.
        is_relevant = api in apis and received_at >= oldest and program != _OWN_USER_AGENT
        if is_relevant and (key in last_requests or len(last_requests) < MAX_CLIENTS):
            last_requests[key] = max(received_at, last_requests.get(key, ""))
    return [(*key, received_at) for key, received_at in sorted(last_requests.items())]


def report(host: str, port: int, kubeconfig: str, audit_log: str, apis: Collection[str]) -> dict[str, Any]:
    """Return the fields of `api_usage.Requests`."""
    result: dict[str, Any] = {"has_audit_log": os.path.isfile(audit_log)}
    if result["has_audit_log"]:
        result["clients"] = audited_clients(audit_log, apis)
    try:
        result["requested"] = sorted(requested_deprecated_apis(host, port, kubeconfig) & set(apis))
    except (OSError, KeyError, http.client.HTTPException) as error:
        result["error"] = f"its metrics cannot be read: {error}"
    return result


if __name__ == "__main__":
    print(json.dumps(report(**json.loads(sys.argv[1]))))
