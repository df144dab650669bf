"""This computer's PostgreSQL as an image and a StatefulSet, and a client that keeps inserting rows."""

import contextlib
import io
import platform
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from kubeforge.config import software
from tests.e2e.cluster import Object, eventually, run, workload
from tests.support import host_programs
from tests.unit.kubeforge.images import made

IMAGE, NODE_PORT, PVC = "localhost/test/postgres:1", 30432, "default/data-db-0"
_START = """
[ -d /data/db ] || { rm -rf /data/new; initdb -A trust --data-checksums /data/new &&
  echo 'host all all all trust' >>/data/new/pg_hba.conf && mv /data/new /data/db; }
exec postgres -D /data/db -h '*' -k '' -c jit=off -c shared_buffers=16MB -c checkpoint_timeout=30s
"""


def programs() -> Path:
    directories = sorted(Path("/usr/lib/postgresql").glob("*/bin"))
    assert directories, "install the package postgresql"
    return directories[-1]


def write_image(path: Path) -> None:
    home = programs().parent
    files = [home / "bin/postgres", home / "bin/initdb", *map(Path, ("/bin/sh", "/bin/mv", "/bin/rm"))]
    files += [home / f"lib/{name}.so" for name in ("plpgsql", "dict_snowball", "amcheck")]
    files += host_programs.libraries(*files)
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        for file in (*files, Path("/usr/share/postgresql", home.name), Path("/usr/share/zoneinfo/UTC")):
            archive.add(file)
        for name, text in (
            ("etc/passwd", b"postgres:x:999:999::/data:/bin/sh\n"),
            ("etc/group", b"postgres:x:999:\n"),
        ):
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text))
    config = made.config([layer.getvalue()], software.ARCHITECTURES[platform.machine()])
    manifest = made.as_json([{"Config": "c.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"]}])
    path.write_bytes(made.tar({"c.json": config, "layer.tar": layer.getvalue(), "manifest.json": manifest}))


def objects(name: str = "db", node_port: int = NODE_PORT) -> list[Object]:
    container = {
        "name": "postgres",
        "image": IMAGE,
        "command": ["/bin/sh", "-c", _START],
        "env": [{"name": "PATH", "value": f"{programs()}:/bin"}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "readinessProbe": {"tcpSocket": {"port": 5432}, "periodSeconds": 1},
        "livenessProbe": {"tcpSocket": {"port": 5432}, "initialDelaySeconds": 60},
    }
    pod = {
        # PostgreSQL waits for its clients on SIGTERM, so this ends in a crash, which it has to survive too.
        "terminationGracePeriodSeconds": 2,
        "securityContext": {"runAsUser": 999, "fsGroup": 999, "fsGroupChangePolicy": "OnRootMismatch"},
        "containers": [container],
    }
    claim = {
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    ports = [{"port": 5432, "nodePort": node_port}]
    service = {"type": "NodePort", "selector": {"app": name}, "ports": ports}
    return [
        workload("StatefulSet", name, pod, replicas=1, serviceName=name, volumeClaimTemplates=[claim]),
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": service},
    ]


class Client:
    """``acknowledged`` has the rows whose commits the server has confirmed."""

    def __init__(self, address: str, port: int = NODE_PORT) -> None:
        self._server = f"host={address} port={port} user=postgres dbname=postgres connect_timeout=2"
        self._server += " tcp_user_timeout=20000 keepalives_idle=2 keepalives_interval=1"
        self._psql = [str(programs() / "psql"), "-XqAt", "-v", "ON_ERROR_STOP=1", self._server]
        self.acknowledged: list[int] = []
        self._next_row = 0

    def query(self, statement: str) -> str:
        """Waits until the server is up."""
        return eventually(
            lambda: run(*self._psql, "-c", statement, expect=None),
            lambda result: result.returncode == 0,
            seconds=180,
            what="an answer from PostgreSQL",
        ).stdout

    def check(self, rows: list[int]) -> None:
        assert rows and set(rows) - set(map(int, self.query("select id from rows").split())) == set()
        self.amcheck()

    def amcheck(self) -> None:
        run(
            programs() / "pg_amcheck",
            "--install-missing",
            "--heapallindexed",
            "--parent-check",
            self._server,
            seconds=300,
        )

    @contextlib.contextmanager
    def pgbench(self) -> Iterator[None]:
        """Creates pgbench's tables, and runs its transactions. It must not lose a connection."""
        self.query("select 1")
        run(programs() / "pgbench", "--initialize", "--quiet", self._server, seconds=300)
        command = [programs() / "pgbench", "--client=4", "--rate=200", "--time=3000", self._server]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                yield
                is_running = process.poll() is None
            finally:
                process.kill()
            errors = process.stderr.read()
            assert is_running and "abort" not in errors, errors

    def count_transactions(self) -> int:
        return int(self.query("select count(*) from pgbench_history"))

    def check_balances(self) -> None:
        """Each transaction of pgbench adds the same amount to all four tables."""
        columns = {"accounts": "abalance", "tellers": "tbalance", "branches": "bbalance", "history": "delta"}
        sums = {self.query(f"select sum({column}) from pgbench_{name}") for name, column in columns.items()}
        assert len(sums) == 1, sums
        assert self.query("select count(*) from pgbench_accounts") == "100000\n"

    def wait_for_writes(self, count: int = 50) -> None:
        goal = len(self.acknowledged) + count
        eventually(lambda: len(self.acknowledged) >= goal, seconds=180, what="acknowledged writes")

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        stop = threading.Event()
        thread = threading.Thread(target=self._write, args=(stop, time.monotonic() + 1800))
        thread.start()
        try:
            self.wait_for_writes()
            yield
        finally:
            stop.set()
            thread.join()

    def _write(self, stop: threading.Event, deadline: float) -> None:
        while not stop.wait(0.3) and time.monotonic() < deadline:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
            with (
                contextlib.suppress(BrokenPipeError),
                subprocess.Popen(self._psql, bufsize=0, **pipes) as psql,
            ):
                while not stop.wait(0.01) and time.monotonic() < deadline:
                    self._next_row += 1
                    insert = f"insert into rows values ({self._next_row}, repeat(md5(random()::text), 20))"
                    psql.stdin.write(f"{insert}; select 'committed';\n".encode())
                    if psql.stdout.readline() != b"committed\n":
                        break
                    self.acknowledged.append(self._next_row)
