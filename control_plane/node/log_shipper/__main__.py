"""Entry point of log-shipper, which sends this node's logs to a log backend."""

import asyncio
import contextlib
import os
import sys
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from control_plane import GIT_VERSION
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.node.log_shipper import journal, pods, shipping, spool
from control_plane.node.log_shipper.backends import elasticsearch, interface, loki, syslog

FLAG_SET = FlagSet(
    "log-shipper",
    (
        Flag("store-config", "string", "", "file with the log backend's address and credentials"),
        Flag("kubeconfig", "string", "", "path to the kubeconfig, for reading pod labels"),
        Flag("hostname-override", "string", "", "name of this node (default: the host name)"),
        Flag("logs-dir", "string", "/var/log/pods", "the kubelet's directory of container logs"),
        Flag("audit-dir", "string", "", "directory of the API server's audit log; if empty, it is not sent"),
        Flag("units", "strings", (), "systemd units whose journal is sent"),
        Flag(
            "folder",
            "string",
            "/var/log/log-shipper",
            "spool directory for unsent logs, on the same file system as the logs",
        ),
        Flag("keep-bytes", "int", 1 << 30, "maximum bytes of deleted logs to keep until they are sent"),
        Flag("healthz-bind-address", "string", "127.0.0.1:10268", "address for health checks and metrics"),
    ),
)
_BACKENDS: Final[Mapping[str, Callable[[interface.Settings, str], interface.Backend]]] = {
    "elasticsearch": elasticsearch.Elasticsearch,
    "loki": loki.Loki,
    "syslog": syslog.Syslog,
}
_POD_LABELS_WAIT_SECONDS: Final = 15.0
"""Seconds to wait at startup for pod labels from the API."""


def load_settings(path: str) -> interface.Settings:
    """Loads and validates the ``--store-config`` file.

    Raises: UsageError.
    """
    try:
        with open(path, "rb") as file:
            decoded_settings = msgspec.json.decode(file.read(), type=interface.Settings)
    except OSError as error:
        raise UsageError(f"--store-config: {path}: {error.strerror}") from error
    except msgspec.DecodeError as error:
        raise UsageError(f"--store-config: {path}: {error}") from error
    if decoded_settings.store not in _BACKENDS:
        raise UsageError(f"--store-config: {path}: store must be one of {', '.join(_BACKENDS)}")
    return decoded_settings


def validate(values: Values) -> None:
    """Checks the configuration for ``--validate-only``.

    Raises: UsageError.
    """
    load_settings(values.get_string("store-config"))


async def serve(values: Values, stop: asyncio.Event) -> None:
    backend_settings, node, clock = (
        load_settings(values.get_string("store-config")),
        values.node_name(),
        RealClock(),
    )
    directory = values.get_string("folder")
    path = os.path.join(directory, "positions.json")
    positions = shipping.load(path)
    async with contextlib.AsyncExitStack() as stack:
        workers = []
        labels: spool.Labels = spool.lookup_no_labels
        if backend_settings.pod_labels:
            try:
                config = load_kubeconfig(values.get_string("kubeconfig"))
            except ConfigError as error:
                raise UsageError(f"--kubeconfig: {error}") from error
            client = await stack.enter_async_context(Client(config, f"log-shipper/{GIT_VERSION}"))
            informers = SharedInformerFactory(client, clock)
            labels = pods.Pods(informers, node, backend_settings.pod_labels).pod_labels
            workers.append(("informers", informers.run))
        files = spool.Spool(
            values.get_string("logs-dir"),
            directory,
            audit=values.get_string("audit-dir"),
            keep=values.get_int("keep-bytes"),
            labels=labels,
        )
        try:
            files.load(positions.files)
            files.scan_log_files()
        except OSError as error:
            raise UsageError(
                f"--folder: {directory} cannot hold the files of {values.get_string('logs-dir')}: "
                f"{error.strerror}; both must be on the same file system"
            ) from error
        units = journal.Journal(values.get_string_list("units"), positions.journal, clock)
        if values.get_string_list("units"):
            workers.append(("journal", units.run))
        shipper = shipping.Shipper(
            _BACKENDS[backend_settings.store](backend_settings, node), files, units, path, clock
        )

        async def run_shipper() -> None:
            if backend_settings.pod_labels:
                with contextlib.suppress(TimeoutError):
                    await informers.wait_for_sync(_POD_LABELS_WAIT_SECONDS)
            await shipper.run()

        # An unavailable backend affects readiness but not liveness.
        health = HealthServer(
            ready={"store": lambda: shipper.delivery_error}, name="log-shipper", flags=values
        )
        host, _, port = values.get_string("healthz-bind-address").rpartition(":")
        await health.start(host, int(port), None)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(
                stop, *workers, ("files", shipper.scan_files_periodically), ("store", run_shipper)
            )
        finally:
            await health.stop()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, validate)
    logs.configure(values.get_int("v"), values.get_string("logging-format"))
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
