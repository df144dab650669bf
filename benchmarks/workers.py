"""The API server's CPU time per operation and its memory, for several numbers of worker processes.

    python benchmarks/workers.py [--counts 1 2 4] [--pods 1500]

CPU time and memory are the sums over all workers. The rates only grow with the number of workers if the
machine has a free core for each of them, in addition to those for etcd and the clients.
"""

import argparse
from pathlib import Path

import apiserver
import measure
import private_server
import uvloop


def pss_mib(pid: int) -> float:
    """The memory of a process and its children, with shared pages counted once."""
    pss_kib = Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss:")[2].split()[0]
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return int(pss_kib) / 1024 + sum(pss_mib(int(child)) for child in children)


def main() -> None:
    parser = measure.build_argument_parser(
        __doc__, start="etcd", steps="create,get,status", accept=apiserver.JSON
    )
    parser.add_argument("--counts", type=int, nargs="+", default=[1, 2, 4], help="numbers of workers")
    parser.add_argument("--pods", type=int, default=1500, help="pods to create and to patch")
    parser.add_argument("--gets", type=int, default=6000, help="single reads")
    options: argparse.Namespace = parser.parse_args()
    report = measure.Report(options.out)
    for count in options.counts:
        # Each worker gets the same concurrency, as it would on a larger machine under full load.
        options.workers, options.clients = count, 16 * count
        with private_server.start_control_plane(options) as (server, pids):
            bench = apiserver.Bench(server, pids, options)
            bench.report = report
            report.add("empty", workers=count, pss_mib=pss_mib(pids["apiserver"]))
            uvloop.run(bench.run())
            report.add("afterwards", workers=count, pss_mib=pss_mib(pids["apiserver"]))
    report.write()


if __name__ == "__main__":
    main()
