"""Starts the development cluster from its flags and reports when it is ready."""

import asyncio
import contextlib
import gc
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec

from control_plane import GIT_VERSION
from control_plane.component_base import app, logs
from control_plane.component_base.flags import Values
from control_plane.dev import credentials, data_directory, options
from control_plane.dev.cluster import Cluster


@contextlib.asynccontextmanager
async def _stop_when_stdin_closes(stop: asyncio.Event) -> AsyncIterator[None]:
    """Sets ``stop`` when standard input closes, which means that its writer has exited."""
    loop = asyncio.get_running_loop()
    descriptor = sys.stdin.fileno()

    def on_stdin_readable() -> None:
        if not os.read(descriptor, 4096):
            loop.remove_reader(descriptor)
            stop.set()

    loop.add_reader(descriptor, on_stdin_readable)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)


async def serve(values: Values, stop: asyncio.Event) -> None:
    """Runs the cluster until ``stop`` is set.

    Raises: UsageError.
    """
    settings = options.check(values)
    async with contextlib.AsyncExitStack() as stack:
        if values.get_bool("exit-with-stdin"):
            await stack.enter_async_context(_stop_when_stdin_closes(stop))
        cluster = Cluster(
            settings, stack.enter_context(data_directory.open_data_directory(values.get_string("data-dir")))
        )

        async def report_ready() -> None:
            gc.freeze()  # These objects are permanent, so the garbage collector can skip them.
            cluster_info = {
                "kubeconfig": str(cluster.kubeconfig_path),
                "server": cluster.server_url,
                "pid": os.getpid(),
            }
            path = values.get_string("ready-file")
            if path == "-":
                print(msgspec.json.encode(cluster_info).decode(), flush=True)
            elif path:
                credentials.write_private_file(Path(path), msgspec.json.encode(cluster_info))

        await cluster.run(stop, report_ready)


def main(arguments: list[str] | None = None) -> int:
    """The entry point ``python -m control_plane.dev``."""
    values = options.FLAG_SET.parse_or_exit(sys.argv[1:] if arguments is None else arguments, GIT_VERSION)
    logs.start(values)
    return app.run(lambda stop: serve(values, stop))
