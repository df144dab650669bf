"""Throughput and latency of KubeForge's API server and upstream's when clients send as fast as they can.

    python benchmarks/saturation.py --peers /opt/upstream/bin [--cores 0,1] [--clients 16 64 128]

The servers run in turn on the same cores, each on a new etcd with 1,000 pods. Of ten requests, three patch a
pod, one creates a ConfigMap, five get a pod, and one lists 20 pods by their label. Ten watchers receive every
change of a pod. Reads use protobuf, and come from the watch cache. etcd and the client are not pinned, so on
a small machine they compete with the server. Run it on an otherwise idle machine.
"""

import argparse
import itertools
import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import compare
import measure
import private_server
from comparison import api, client
from comparison.client import MERGE, PROTOBUF, Job, Request, get, write
from comparison.side import Failure

from tests.support import dataset

PODS, WATCHERS = 1000, 10


def mixed_load_requests(pods: Sequence[dataset.Object], count: int, marker: str) -> Iterator[Request]:
    for number in range(count):
        pod = pods[number * 7 % len(pods)]
        collection, step = dataset.collection_path(pod), number % 10
        if step in (0, 3, 6):
            change = {"metadata": {"annotations": {"bench/change": f"{marker}{number}"}}}
            yield write("PATCH", api.path_of(pod), change, MERGE)
        elif step == 1:
            body = {"metadata": {"generateName": "load-"}, "data": {"value": "x" * 500}}
            yield write("POST", f"{collection.removesuffix('pods')}configmaps", body)
        elif step == 9:
            selector = f"{dataset.PRODUCT_LABEL}%3D{pod['metadata']['labels'][dataset.PRODUCT_LABEL]}"
            yield get(f"{collection}?resourceVersion=0&labelSelector={selector}", PROTOBUF)
        else:
            yield get(f"{api.path_of(pod)}?resourceVersion=0", PROTOBUF)


def measure_server(command: list[str], workers: int, options: argparse.Namespace) -> dict[int, client.Timing]:
    """Returns the timing for each number of clients."""
    program = shlex.join(["taskset", "--cpu-list", options.cores, *command])
    pods, timings = list(itertools.islice(dataset.Dataset().pods(), PODS)), {}
    with private_server.start_server(argparse.Namespace(start="etcd", workers=workers, program=program)) as (
        server,
        _,
    ):
        dataset.load(server.admin.post, dataset.Dataset().namespaces())
        with client.job_sender(server) as send:
            send(Job(api.create_requests(pods)))
            send(Job(api.status_patches(pods)))
            for turn, clients in enumerate([options.clients[0], *options.clients]):
                marker = f"turn-{turn}-"
                # The first turn only warms the server up.
                requests = list(
                    mixed_load_requests(pods, options.requests if turn else options.requests // 5, marker)
                )
                version = server.admin.get(f"{api.PODS}?limit=1").json["metadata"]["resourceVersion"]
                path, patches = (
                    f"{api.PODS}?watch=1&resourceVersion={version}",
                    sum(request.method == "PATCH" for request in requests),
                )
                watch = Request("GET", path, {"Accept": PROTOBUF}, until=marker.encode(), times=patches)
                timings[clients] = send(Job(requests, watches=[watch] * WATCHERS, clients=clients))
    return timings


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    cores = ",".join(map(str, sorted(os.sched_getaffinity(0))[:4]))
    parser.add_argument("--peers", nargs="*", type=Path, default=[], help="directories to try before PATH")
    parser.add_argument("--cores", default=cores, help="the servers' cores, such as 0,1")
    parser.add_argument("--workers", type=int, help="KubeForge's API workers; by default one for each core")
    parser.add_argument("--clients", type=int, nargs="+", default=[16, 64, 128], help="concurrent requests")
    parser.add_argument("--requests", type=int, default=5000, help="for each number of clients")
    options = parser.parse_args()
    try:
        peer_program = compare.find_peer_binary("kube-apiserver", options.peers)
        workers = options.workers or len(options.cores.split(","))
        our_timings = measure_server(
            [str(Path(sys.executable).with_name("kube-apiserver"))], workers, options
        )
        peer = measure_server([peer_program], 0, options)
    except Failure as error:
        sys.exit(str(error))
    report = measure.Report(options.out)
    for clients in options.clients:
        sides = {"ours": our_timings[clients], "peer": peer[clients]}
        for name, timing in sides.items():
            figures = {"p50_ms": 1000 * timing.p50, "p99_ms": 1000 * timing.p99}
            report.add(f"{clients} clients, {name}", per_second=options.requests / timing.seconds, **figures)
        throughput, p99 = (
            peer[clients].seconds / our_timings[clients].seconds,
            our_timings[clients].p99 / peer[clients].p99,
        )
        report.add(f"{clients} clients, ours/peer", throughput=throughput, p99=p99)
    report.write()


if __name__ == "__main__":
    main()
