"""Waits until etcd's cluster version has followed its members. Only then may the next upgrade begin."""

from __future__ import annotations

import http.client
import json
import time
from contextlib import closing
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import etcdctl
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

DEADLINE = 120.0


def cluster_version() -> str:
    """Return the cluster version, or why it is unknown."""
    connection = http.client.HTTPSConnection("127.0.0.1:2379", timeout=5, context=etcdctl.tls_context())
    try:
        with closing(connection):
            connection.request("GET", "/version")
            return str(json.load(connection.getresponse())["etcdcluster"])
    except (OSError, ValueError, http.client.HTTPException) as error:
        return f"unknown ({error})"


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Wait, then write the requested Raft entries."""
    if check:
        return {"changed": False}
    desired_version, deadline = params["version"].rpartition(".")[0] + ".0", time.monotonic() + DEADLINE
    while (actual_version := cluster_version()) != desired_version:
        if time.monotonic() > deadline:
            raise Failure(
                f"etcd's cluster version is {actual_version} and not "
                f"{desired_version}; a member is down, or is not in the "
                "inventory and still runs an older release"
            )
        time.sleep(0.5)
    for _ in range(params["entries"]):
        etcdctl.etcdctl("del", "/kubeforge/no-such-key")
    return {"changed": False}
