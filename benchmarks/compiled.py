"""Measures what compiling the hot modules with mypyc gains, and how long it makes other threads wait.

    python benchmarks/compiled.py DIRECTORY

The first run copies `control_plane` to DIRECTORY/pure and DIRECTORY/compiled and compiles the second copy,
which needs a C compiler, Python's headers and a few minutes. `compare.py --source` accepts both copies.
"""

import argparse
import asyncio
import gc
import itertools
import os
import shutil
import subprocess
import sys
import threading
import time
import timeit
from collections.abc import Callable
from concurrent import futures
from pathlib import Path

import measure

MODULES = {
    "api": "protobuf_decoder protobuf_encoder typecheck",
    "api/structured": "fieldset lists maps values update",
    "apiserver/registry/validation": "common containers environment mounts objectmeta pod_status pods probes "
    "resources security volumes",
    "services/cluster_dns": "cache packets",
    "lib/grpc": "hpack",
}
ROUNDS = 3


def build_with_mypyc(directory: Path) -> None:
    for name in ("pure", "compiled"):
        shutil.copytree(
            measure.ROOT / "control_plane", directory / name / "control_plane", dirs_exist_ok=True
        )
    files = [f"control_plane/{path}/{name}.py" for path, names in MODULES.items() for name in names.split()]
    command = [sys.executable, "-m", "mypyc", "--ignore-missing-imports", "--follow-imports=silent", *files]
    environment = {**os.environ, "MYPYC_OPT_LEVEL": "2", "MYPYC_DEBUG_LEVEL": "0"}
    subprocess.run(command, cwd=directory / "compiled", env=environment, check=True)


def longest_gil_wait(work: Callable[[], object]) -> float:
    """Returns the most CPU time that a worker thread used while this thread waited for the GIL."""
    sys.setswitchinterval(0.0003)  # As the API server does.
    worker = threading.Thread(target=work)
    times = [time.process_time()]
    worker.start()
    while worker.is_alive():
        times.append(time.process_time())
        time.sleep(0.001)
    times.append(time.process_time())
    return max(after - before for before, after in itertools.pairwise(times))


def measure_operations(source: Path) -> dict[str, float]:
    """Returns CPU seconds by operation, with the modules in ``source``."""
    sys.path.insert(0, str(source))
    import dns.message
    import hpack as other_hpack
    import managed_fields

    from control_plane.api import codec, protobuf
    from control_plane.apiserver.registry.validation import pods
    from control_plane.lib.grpc import hpack
    from control_plane.services.cluster_dns import packets
    from tests.support import dataset

    gc.disable()
    kind, numbers = managed_fields.POD, itertools.count()
    pod = next(dataset.Dataset().pods())
    wire, query = protobuf.encode(pod), dns.message.make_query("a.b.svc.cluster.local.", "A").to_wire()
    block = other_hpack.Encoder().encode({":method": "GET", ":path": dataset.collection_path(pod) * 2})
    manager, loop = managed_fields.build_field_manager(managed_fields.DEPLOYMENT), asyncio.new_event_loop()

    def build_unique_pod(variables: int = 8) -> dataset.Object:
        """Returns a pod that no cache of templates has seen."""
        env = [{"name": f"V{next(numbers)}", "value": "x"} for _ in range(variables)]
        return {**pod, "spec": {**pod["spec"], "containers": [{**pod["spec"]["containers"][0], "env": env}]}}

    def run_server_side_apply() -> None:
        old, new = (managed_fields.build_deployment(f"web:{next(numbers)}") for _ in range(2))
        loop.run_until_complete(manager.apply(managed_fields.with_server_metadata(old), new, "bench", True))

    operations = {
        "Decode a pod from protobuf": lambda: protobuf.decode(wire, kind),
        "Encode a pod as protobuf": lambda: protobuf.encode(pod),
        "Check and validate a pod": lambda: pods.validate_pod(codec.check(build_unique_pod(), kind).obj),
        "Managed fields of an apply": run_server_side_apply,
        "Decode HPACK headers": lambda: hpack.Decoder().decode(block),
        "Parse a DNS query": lambda: packets.parse(query),
    }
    timings = {
        name: min(timeit.repeat(work, timer=time.process_time, number=50, repeat=10)) / 50
        for name, work in operations.items()
    }
    large = protobuf.encode(build_unique_pod(50_000))
    return timings | {"GIL held decoding a large pod": longest_gil_wait(lambda: protobuf.decode(large, kind))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("directory", type=Path)
    directory = parser.parse_args().directory.resolve()
    if not any(directory.glob("compiled/*.so")):
        build_with_mypyc(directory)
    measure.Report()
    with futures.ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        runs = list(pool.map(measure_operations, [directory / "pure", directory / "compiled"] * ROUNDS))
    print(f"{'':32}{'Python, µs':>12}{'mypyc, µs':>12}{'Ratio':>8}")
    for name in runs[0]:
        pure, compiled = (min(run[name] for run in runs[first::2]) * 1e6 for first in range(2))
        print(f"{name:32}{pure:12.1f}{compiled:12.1f}{compiled / pure:8.2f}")


if __name__ == "__main__":
    main()
