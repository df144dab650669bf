"""Where the API server's CPU goes while pods are created, as a table in Markdown.

    pip install py-spy && python benchmarks/create_profile.py [--pods 20000] [--clients 16]

Starts a private server on etcd (see apiserver.py) and looks at its stack 250 times a second while pods are
created. A moment belongs to the innermost function of `PARTS` that is on the stack; microseconds are its
share of the server's CPU for each pod. Where nothing matches, the event loop itself is at work.
"""

import argparse
import asyncio
import collections
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import apiserver
import measure
import private_server
import uvloop

_RATE = 250
#: A function, or a class with its dot, and the end of its file → the part of the work that it stands for.
PARTS = {
    ("HttpConnection.data_received", "http/connection.py"): "read and parse the request",
    ("HttpConnection.send", "http/connection.py"): "write the answer: head, TLS, system call",
    ("SSLObject.", "ssl.py"): "TLS of what arrives",
    ("Authenticate.", "filters/authentication.py"): "authentication",
    ("Authorize.", "filters/authorization.py"): "authorization",
    ("PriorityAndFairness.", "flowcontrol/filter.py"): "priority and fairness",
    ("Ticket.", "flowcontrol/queueset.py"): "priority and fairness",
    ("Chain.", "filters/chain.py"): "the stages' frame: request line, audit id, metrics",
    ("Resources.serve", "endpoints/verb_dispatch.py"): "the endpoint's frame",
    ("decode", "endpoints/write.py"): "decode and type-check the body",
    ("pod", "api/pod_defaults.py"): "defaults",
    ("FieldManager.", "registry/managed_fields.py"): "managed fields",
    ("Chain.mutate", "admission/chain.py"): "mutating admission",
    ("Chain.validate", "admission/chain.py"): "validating admission",
    ("GenericRegistry._begin", "registry/generic.py"): "prepare: system fields, status",
    ("GenericRegistry._prepare_create", "registry/generic.py"): "prepare: system fields, status",
    ("GenericRegistry._check_create", "registry/generic.py"): "validation",
    ("GenericRegistry._warn", "registry/generic.py"): "warnings",
    ("CachedStore.", "storage/store.py"): "encode for the store, selectable fields",
    ("MeteredBackend.", "storage/metered.py"): "call etcd",
    ("Connection.", "rpc/connection.py"): "call etcd",
    ("watch", "storage/etcd_watch.py"): "watch cache: follow etcd",
    ("Replica.", "storage/cache_sync.py"): "watch cache: follow etcd",
}
_REST = "event loop, TLS and system calls outside of the above"


def classify_stack(stack: list[str]) -> str:
    """The part that a stack (outermost first, as `function (file:line)`) belongs to."""
    for frame in reversed(stack):
        function, _, location = frame.partition(" (")
        file = location.rpartition(":")[0]
        for (name, path), category in PARTS.items():
            matches = function.startswith(name) if name.endswith(".") else function == name
            if matches and file.endswith(path):
                return category
    return _REST


def render_profile_table(samples: str, microseconds: float) -> str:
    """`samples` is py-spy's raw format: one stack and its count per line."""
    counts: collections.Counter[str] = collections.Counter()
    for line in samples.splitlines():
        stack, _, count = line.rpartition(" ")
        if "run (uvloop" in stack:  # other threads wait
            counts[classify_stack(stack.split(";"))] += int(count)
    total = counts.total()
    rows = [
        f"| {category} | {100 * count / total:.0f} % | {microseconds * count / total:.0f} |"
        for category, count in counts.most_common()
    ]
    return "\n".join(["| | share | µs |", "| --- | --- | --- |", *rows, f"| all | | {microseconds:.0f} |"])


async def record_profile(bench: apiserver.Bench, profiler: str) -> str:
    """Create the pods under the profiler; return its samples."""
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "samples")
        server = str(bench.pids["apiserver"])
        command = (profiler, "record", "--pid", server, "-r", str(_RATE), "-F", "-f", "raw", "-d", "3600")
        devnull = subprocess.DEVNULL
        process = await asyncio.create_subprocess_exec(
            *command, "-o", str(file), stdout=devnull, stderr=devnull
        )
        await bench.create()
        process.send_signal(signal.SIGINT)  # it writes what it has
        await process.wait()
        return file.read_text()


async def run(bench: apiserver.Bench, profiler: str) -> None:
    await bench.prepare()
    samples = await record_profile(bench, profiler)
    created = next(figure for figure in bench.report.figures if figure["name"] == "create")
    print(render_profile_table(samples, float(created["apiserver_cpu_ms"]) * 1000))


def main() -> None:
    parser = measure.build_argument_parser(__doc__, start="etcd", workers=0, accept=apiserver.JSON)
    parser.add_argument("--pods", type=int, default=20_000, help="pods to create")
    parser.add_argument("--clients", type=int, default=16, help="connections")
    options: argparse.Namespace = parser.parse_args()
    profiler = shutil.which("py-spy", path=f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin")
    if profiler is None:
        sys.exit("there is no py-spy on this computer: pip install py-spy")
    with private_server.start_control_plane(options) as (server, pids):
        uvloop.run(run(apiserver.Bench(server, pids, options), profiler))


if __name__ == "__main__":
    main()
