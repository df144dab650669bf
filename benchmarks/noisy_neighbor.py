"""Whether one user's expensive requests delay another client of a private API server.

The user sends each request of `noisy_requests.py` in a loop, while a second client reads and renews a Lease.
The server holds the data set of `tests/support/dataset.py`. The target is no stall over 50 ms, a p99 of
the second client under 100 ms, and bounded memory.

Each line has the user's status codes and median time; the longest event loop stall in wall and in CPU time,
as the upper bound of its histogram bucket (0: under 10 ms); the second client's latency; and the server's
peak memory above what it used before.
"""

import argparse
import http.client
import multiprocessing
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from pathlib import Path

import measure
import noisy_requests
import private_server

from tests.component.apiserver.running_server import Client, RunningServer
from tests.support import dataset

LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
STALL_TARGET_MS, P99_TARGET_MS = 50, 100
BUCKET = re.compile(r'^kubeforge_event_loop_stall_(cpu_)?seconds_bucket\{le="(.+)"\} (\S+)$', re.MULTILINE)


def measure_lease_renewals(client: Client, control: Connection) -> None:
    """The second client, in its own process. It sends its latencies whenever it is asked for them."""
    seconds: list[float] = []
    while True:
        started_at = time.perf_counter()
        lease = client.get(f"{LEASES}/neighbor").json
        read_at = time.perf_counter()
        lease["spec"]["leaseTransitions"] += 1
        assert client.request("PUT", f"{LEASES}/neighbor", lease).status == 200
        seconds += [read_at - started_at, time.perf_counter() - read_at]
        if control.poll(0.01):
            control.recv()
            control.send(seconds)
            seconds = []


def send(client: Client, request: noisy_requests.Request, seconds: float) -> list[tuple[int, float]]:
    """Sends the request at least once, and until the time is over. Returns each status and duration."""
    connection = http.client.HTTPSConnection("127.0.0.1", client.port, context=client.context, timeout=300)
    results: list[tuple[int, float]] = []
    deadline = time.monotonic() + seconds
    while not results or time.monotonic() < deadline:
        started_at = time.perf_counter()
        connection.request(request.method, request.path, request.body, request.headers or {})
        response = connection.getresponse()
        while response.read(1 << 20):
            pass
        results.append((response.status, time.perf_counter() - started_at))
    connection.close()
    return results


def stall_counts(server: RunningServer) -> dict[tuple[bool, float], float]:
    """The cumulative buckets of the stall histograms, by whether they are of CPU time and their bound."""
    buckets = BUCKET.findall(server.admin.get("/metrics").body.decode())
    return {(bool(cpu), float(bound)): float(count) for cpu, bound, count in buckets}


def longest_stall_ms(
    before: dict[tuple[bool, float], float], after: dict[tuple[bool, float], float], cpu: bool
) -> float:
    new = {key[1]: after[key] - before[key] for key in after if key[0] == cpu}
    if not new:  # A release without the metric.
        return float("nan")
    total = max(new.values())
    return 1000 * min(bound for bound, count in new.items() if count == total) if total else 0


def peak_memory_mib(pid: int) -> float:
    """The peak resident memory since the last call."""
    status = Path(f"/proc/{pid}/status").read_text()
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def load_dataset_and_fixtures(server: RunningServer, scale: float) -> None:
    data = dataset.Dataset(scale=scale)
    dataset.load(server.admin.post, data.namespaces(), data.helm_secrets(), data.pods())
    lease = {"metadata": {"name": "neighbor"}, "spec": {"leaseTransitions": 1}}
    for path, body in (*noisy_requests.fixture_objects(), (LEASES, lease)):
        response = server.admin.post(path, body)
        assert response.status == 201, response.body[:500]


def run(
    server: RunningServer, control: Connection, options: argparse.Namespace, report: measure.Report
) -> None:
    user, pid = server.user("noisy"), server.process.pid
    missed = []
    for request in noisy_requests.all_requests():
        if not re.search(options.only, request.name):
            continue
        before, memory = stall_counts(server), measure.memory_mib(pid)
        peak_memory_mib(pid)
        control.send(None)
        control.recv()
        with ThreadPoolExecutor(options.clients) as pool:
            running = [pool.submit(send, user, request, options.seconds) for _ in range(options.clients)]
        results = [result for future in running for result in future.result()]
        control.send(None)
        latency = measure.latency_summary(control.recv(), unit="ms")
        after = stall_counts(server)
        stall = longest_stall_ms(before, after, cpu=False)
        report.add(
            request.name,
            status="/".join(map(str, sorted({status for status, _ in results}))),
            request_s=statistics.median(seconds for _, seconds in results),
            stall_ms=stall,
            stall_cpu_ms=longest_stall_ms(before, after, cpu=True),
            **latency,
            extra_mib=round(peak_memory_mib(pid) - memory),
        )
        if stall > STALL_TARGET_MS or latency["p99_ms"] >= P99_TARGET_MS:
            missed.append(request.name)
    report.add("target", missed="; ".join(missed) or "none", final_mib=measure.memory_mib(pid))


def main() -> None:
    parser = measure.build_argument_parser(__doc__, workers=0)
    parser.add_argument("--start", choices=("sqlite", "etcd"), default="sqlite", help="the datastore")
    parser.add_argument("--program", help="the command that starts the API server, to compare another one")
    parser.add_argument("--scale", type=float, default=1.0, help="of the data set; 1 has 10,000 pods")
    parser.add_argument("--seconds", type=float, default=3.0, help="for each kind of request")
    parser.add_argument("--clients", type=int, default=2, help="connections of the noisy user")
    parser.add_argument("--only", default="", help="a regular expression that selects requests by name")
    options = parser.parse_args()
    http.client._MAXHEADERS = 1000  # Each unknown field gets a Warning header.
    report = measure.Report(options.out)
    with private_server.start_server(options) as (server, _):
        load_dataset_and_fixtures(server, options.scale)
        report.add("loaded", memory_mib=measure.memory_mib(server.process.pid))
        control, remote = multiprocessing.Pipe()
        client = Client(server.port, server.user("neighbor", "system:masters").context, keeps=True)
        neighbor = multiprocessing.get_context("fork").Process(
            target=measure_lease_renewals, args=(client, remote)
        )
        neighbor.start()
        remote.close()
        try:
            run(server, control, options, report)
        finally:
            neighbor.kill()
            neighbor.join()
        for line in server.log.splitlines():
            if "event loop stalled" in line:
                print(line)
    report.write()


if __name__ == "__main__":
    main()
