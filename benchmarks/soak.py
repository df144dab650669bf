"""Whether an API server holds a large cluster's load without growing: pods, watchers and churn, over time.

    python benchmarks/soak.py [--start etcd|sqlite] [--pods 30000] [--watchers 1000] [--minutes 60] [--rate N]

A private server (see apiserver.py) gets `--pods` pods, of which three of four are changed once: they have the
size that they keep then, and the server's history of changes is full.  After that there are `--watchers`
streams of all pods and, for `--minutes`, `--rate` changes a second: three of four are status patches, the
fourth deletes a pod without grace and creates it anew.  Printed: memory of the processes each minute, and at
the end how it changed from the first tenth to the last, the changes made, and for how many watchers there
were more or fewer events than changes (must be 0).  Every loop is bounded by `--minutes`.
"""

import argparse
import asyncio
import json
import statistics
import time

import apiserver
import connections
import measure
import private_server
import uvloop

_WRITERS = 16
_SAMPLE_SECONDS = 5.0
_DRAIN_SECONDS = 60.0
_EVENT = b'{"type":"'


class Watcher:
    """Counts the events of one stream without decoding them."""

    def __init__(self) -> None:
        self.events = 0
        self._buffer = b""

    def __call__(self, data: bytes) -> None:
        lines = (self._buffer + data).split(b"\n")
        self._buffer = lines.pop()
        self.events += sum(not line.startswith(b'{"type":"BOOKMARK"') for line in lines if line)


class Soak(apiserver.Bench):
    async def run(self) -> None:
        await self.prepare()
        await self.create()
        await self.send_concurrently(
            "changed once",
            [
                # The churn starts with the value `index`, and a patch that changes nothing causes no event.
                self._patch_request(index + self.options.pods)
                for index in range(self.options.pods)
                if not _should_recreate_pod(index)
            ],
        )
        watchers = await self._open_watches()
        changes, samples = await self._measure_churn()
        await self._wait_for_watchers(watchers, changes)
        await self._report_and_close(watchers, changes, samples)
        self.report.write()

    async def _open_watches(self) -> list[Watcher]:
        response = await self.send_request("GET", f"{apiserver.PODS}?limit=1")
        version = json.loads(response[1])["metadata"]["resourceVersion"]
        seconds = int(self.options.minutes * 60 + 10 * _DRAIN_SECONDS)
        path = f"{apiserver.PODS}?watch=1&resourceVersion={version}&timeoutSeconds={seconds}"
        watchers = []
        self._watch_connections = []
        with self.measure_block("watchers opened", self.options.watchers):
            for _ in range(self.options.watchers):
                connection = await self.connect()
                watcher = Watcher()
                connection.on_watch_data = watcher
                assert await connection.send(self.request("GET", path)) == 200
                self._watch_connections.append(connection)
                watchers.append(watcher)
        return watchers

    async def _measure_churn(self) -> tuple[int, list[dict[str, float]]]:
        """Return the number of changes made, and memory samples over time."""
        end = time.monotonic() + self.options.minutes * 60
        pause = _WRITERS / self.options.rate
        changes = 0
        samples: list[dict[str, float]] = []

        async def write_pod_changes(number: int) -> None:
            nonlocal changes
            connection = await self.connect()
            index = number
            due_at = time.monotonic()
            while index == number or time.monotonic() < end:  # Connecting can outlast a short run.
                name = apiserver.pod_name(index % self.options.pods)
                if _should_recreate_pod(index):
                    path = f"{apiserver.PODS}/{name}"
                    await self._send_request(
                        connection, self.request("DELETE", f"{path}?gracePeriodSeconds=0")
                    )
                    body = apiserver.build_pod(index % self.options.pods)
                    await self._send_request(connection, self.request("POST", apiserver.PODS, body))
                    changes += 2
                else:
                    await self._send_request(connection, self._patch_request(index))
                    changes += 1
                index += _WRITERS
                due_at += pause
                await asyncio.sleep(max(0.0, due_at - time.monotonic()))
            connection.transport.close()

        async def sample_memory() -> None:
            last_report = 0.0
            while time.monotonic() < end:
                metrics = {f"{name}_rss_mib": measure.memory_mib(pid) for name, pid in self.pids.items()}
                samples.append(metrics)
                if time.monotonic() - last_report >= 60:
                    last_report = time.monotonic()
                    self.report.add("memory", minutes_left=round((end - last_report) / 60, 1), **metrics)
                await asyncio.sleep(_SAMPLE_SECONDS)

        sampler = asyncio.create_task(sample_memory())
        await asyncio.gather(*(write_pod_changes(number) for number in range(_WRITERS)))
        await sampler
        return changes, samples

    def _patch_request(self, index: int) -> bytes:
        path = f"{apiserver.PODS}/{apiserver.pod_name(index % self.options.pods)}/status"
        return self.request(
            "PATCH", path, {"metadata": {"annotations": {"bench/turn": f"{index:012}"}}}, apiserver.MERGE
        )

    async def _send_request(self, connection: connections.Connection, request: bytes) -> None:
        status = await connection.send(request)
        assert status < 300, connection.body[:300]

    async def _wait_for_watchers(self, watchers: list[Watcher], changes: int) -> None:
        end = time.monotonic() + _DRAIN_SECONDS
        while any(watcher.events < changes for watcher in watchers) and time.monotonic() < end:  # noqa: ASYNC110
            await asyncio.sleep(0.2)

    async def _report_and_close(
        self, watchers: list[Watcher], changes: int, samples: list[dict[str, float]]
    ) -> None:
        tenth = max(1, len(samples) // 10)
        metrics: dict[str, measure.Figure] = {
            "changes": changes,
            "events": sum(watcher.events for watcher in watchers),
            "watchers_that_differ": sum(watcher.events != changes for watcher in watchers),
        }
        for name in samples[0] if samples else ():
            metrics[f"{name}_first"] = statistics.median(snapshot[name] for snapshot in samples[:tenth])
            metrics[f"{name}_last"] = statistics.median(snapshot[name] for snapshot in samples[-tenth:])
        self.report.add("churn", **metrics)
        for connection in self._watch_connections:
            connection.transport.close()


def _should_recreate_pod(index: int) -> bool:
    """Whether to recreate the pod, which happens every fourth time."""
    return index // _WRITERS % 4 == 3


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--start", choices=("etcd", "sqlite"), default="etcd")
    parser.add_argument("--pods", type=int, default=30_000)
    parser.add_argument("--watchers", type=int, default=1_000)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=float, default=30, help="changes a second")
    options: argparse.Namespace = parser.parse_args()
    for name, value in (("clients", 16), ("workers", 1), ("kubeconfig", None)):
        setattr(options, name, value)
    with private_server.start_control_plane(options) as (server, pids):
        uvloop.run(Soak(server, pids, options).run())


if __name__ == "__main__":
    main()
