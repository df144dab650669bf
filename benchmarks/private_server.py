"""A private API server for the benchmarks, on its own etcd or the embedded datastore."""

import argparse
import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import measure

from control_plane.client import config
from tests.support import native_encoder

if TYPE_CHECKING:
    from tests.component.apiserver.running_server import Authority, RunningServer


@contextlib.contextmanager
def start_control_plane(options: argparse.Namespace) -> Iterator[tuple[config.ClientConfig, dict[str, int]]]:
    """Run a private API server and its etcd; yield the connection details and the processes."""
    with start_server(options) as (server, pids):
        yield config.load_kubeconfig(str(server.kubeconfig("bench"))), pids


@contextlib.contextmanager
def start_server(
    options: argparse.Namespace, **extra_flags: str | None
) -> Iterator[tuple[RunningServer, dict[str, int]]]:
    """Like started(), but yields the server object. ``extra_flags`` has additional server flags."""
    from tests.component.apiserver import running_server

    with tempfile.TemporaryDirectory(prefix="bench-apiserver-") as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        launcher = running_server.Launcher(directory)
        stack.callback(launcher.close)
        if getattr(options, "program", None):
            launcher.program = shlex.split(options.program)
            # Upstream's waits a minute for connections to end.
            stack.callback(lambda: [server.process.kill() for server in launcher.servers])
        pids: dict[str, int] = {}
        flags = {**extra_flags, **({"workers": str(options.workers)} if options.workers else {})}
        # Upstream's refuses to advertise the loopback address. Nothing connects to this one.
        flags.setdefault("advertise_address", "192.0.2.1")
        if options.start == "etcd":
            process, etcd_flags = _start_etcd(directory, launcher.authority)
            stack.callback(process.wait, 20)
            stack.callback(process.terminate)
            pids["etcd"] = process.pid
            flags |= {"datastore": None, **etcd_flags}
        start_time = time.perf_counter()
        server = launcher(**flags)
        ready = time.perf_counter() - start_time
        pids = {"apiserver": server.process.pid, **pids}
        print(f"{'start':<28}readyz_s={ready:.3g}  cpu_s={measure.cpu_seconds(server.process.pid):.3g}")
        yield server, pids


@contextlib.contextmanager
def start_second_server(server: RunningServer) -> Iterator[int]:
    """Starts a second server on the same port, which needs ``--permit-port-sharing``. Yields its PID."""
    environment = {**native_encoder.environment(), **os.environ, "KUBEFORGE_APISERVER_WORKERS": "1"}
    with (server.folder / "twin.log").open("wb") as log:
        process = subprocess.Popen(
            server.process.args, stdout=log, stderr=log, cwd=measure.ROOT, env=environment
        )
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def _start_etcd(directory: Path, test_ca: Authority) -> tuple[subprocess.Popen[bytes], dict[str, str]]:
    """Start one etcd member with TLS; return it and the API server's flags for it."""
    program = shutil.which("etcd", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/usr/bin")
    if program is None:
        sys.exit("there is no etcd on this computer: install the package etcd-server")
    certificate, key = test_ca.issue("etcd", usage="server")
    client_certificate, client_key = test_ca.issue("etcd-client")
    ca = str(test_ca.cafile)
    ports = []
    for _ in range(2):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            ports.append(probe.getsockname()[1])
    url, peer = f"https://127.0.0.1:{ports[0]}", f"http://127.0.0.1:{ports[1]}"
    with (directory / "etcd.log").open("wb") as log:
        process = subprocess.Popen(
            [
                program,
                "--name=bench",
                f"--data-dir={directory / 'etcd'}",
                f"--listen-client-urls={url}",
                f"--advertise-client-urls={url}",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster=bench={peer}",
                f"--cert-file={certificate}",
                f"--key-file={key}",
                f"--trusted-ca-file={ca}",
                "--client-cert-auth",
            ],
            stdout=log,
            stderr=log,
        )
    flags = {"etcd_servers": url, "etcd_cafile": ca}
    return process, flags | {"etcd_certfile": client_certificate, "etcd_keyfile": client_key}
