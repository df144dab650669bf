"""The first list in each form, from an API server that has just started and has served no other list."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import itertools
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import measure
import private_server

from comparison import api, client
from comparison.client import JSON, PROTOBUF, Job, get
from comparison.side import Side
from tests.component.apiserver.running_server import RunningServer, wait_ready
from tests.support import dataset

TITLE, PROGRAM, PEER = "API server", "kube-apiserver", "kube-apiserver"
NEEDS_ROOT = False
_FORMS = {
    "json": ("JSON", JSON),
    "protobuf": ("protobuf", PROTOBUF),
    "metadata": ("metadata only, protobuf", api.METADATA),
    "table": ("table", api.TABLE),
}
ROWS = {row: f"First list of 2,000 pods with 30 `env` entries, {title}" for row, (title, _) in _FORMS.items()}


def run(side: Side, directory: Path) -> None:
    options = argparse.Namespace(start="etcd", workers=0, program=shlex.join(side.command))
    pods = list(itertools.islice(dataset.Dataset().pods(), side.scaled(2000, 20)))
    for pod in pods:
        app = pod["metadata"]["generateName"]
        pod["spec"]["containers"][0]["env"] = [
            {"name": f"SETTING_{n}", "value": f"{app}{n}"} for n in range(30)
        ]
    with private_server.start_server(options) as (server, _):
        dataset.load(server.admin.post, dataset.Dataset().namespaces())
        with client.job_sender(server) as send:
            send(Job(api.create_requests(pods)))
        server.process.kill()
        server.process.wait()
        for row in side.rows:
            with _restart_server(server, directory) as fresh_server, client.job_sender(fresh_server) as send:
                side.pid = fresh_server.process.pid
                # This opens the connection, and waits until the watch cache is filled.
                send(Job([get(f"{api.path_of(pods[0])}?resourceVersion=0")]))
                side.settle()
                with side.measure_cpu(row, 1):
                    send(Job([get(f"{api.PODS}?resourceVersion=0", _FORMS[row][1])]))


@contextlib.contextmanager
def _restart_server(server: RunningServer, directory: Path) -> Iterator[RunningServer]:
    command = ["env", "KUBEFORGE_APISERVER_WORKERS=1", *server.process.args]
    with (
        (directory / "server.log").open("ab") as log,
        subprocess.Popen(command, stdout=log, stderr=log, cwd=measure.ROOT) as process,
    ):
        try:
            fresh_server = dataclasses.replace(server, process=process)
            wait_ready(fresh_server)
            yield fresh_server
        finally:
            process.kill()
