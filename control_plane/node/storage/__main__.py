"""Entry point of node-storage, which provisions volumes on this node's disk."""

import asyncio
import os
import sys
from typing import Final

from control_plane import GIT_VERSION
from control_plane.api import node_storage
from control_plane.client import events
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.component_base import app, logs
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values
from control_plane.component_base.serving import HealthServer
from control_plane.lib.clock import RealClock
from control_plane.lib.grpc.server import Server
from control_plane.node.storage import (
    capacity,
    copies,
    directories,
    driver,
    pausing,
    provisioner,
    registration_retry,
    snapshotter,
)

FLAG_SET = FlagSet(
    "node-storage",
    (
        Flag("kubeconfig", "string", "", "path to the kubeconfig"),
        Flag("hostname-override", "string", "", "name of this node (default: the host name)"),
        Flag("path", "string", "/var/lib/kubeforge/volumes", "directory that contains all volumes"),
        Flag("overcommit", "bool", False, "do not reserve the sizes of volumes on a disk without quotas"),
        Flag("kubelet-root-dir", "string", "/var/lib/kubelet", "the kubelet's --root-dir"),
        Flag("healthz-bind-address", "string", "127.0.0.1:10263", "address for health checks and metrics"),
    ),
)
_LABEL_LENGTH: Final = 63


def node_name(values: Values) -> str:
    """Returns the node name, which must fit in a label value.

    Raises: UsageError.
    """
    name = values.node_name()
    if len(name) > _LABEL_LENGTH:
        raise UsageError(
            f"--hostname-override: {name} is longer than {_LABEL_LENGTH} characters, the limit for "
            "a label value"
        )
    return name


def open_storage_directory(
    path: str, *, overcommit: bool = False, kubeconfig: str = ""
) -> tuple[directories.VolumeDirectories, copies.Copies]:
    """Opens the directory that holds the volumes and snapshots.

    Raises: UsageError.
    """
    try:
        disk = directories.VolumeDirectories(path, overcommit=overcommit)
        pausing.thaw_leftovers(path)
        return disk, copies.Copies(disk, kubeconfig)
    except OSError as error:
        raise UsageError(
            f"--path: {path}: {error.strerror}; create the directory, or mount its disk"
        ) from error


async def serve(values: Values, stop: asyncio.Event) -> None:
    node = node_name(values)
    disk, volume_copies = open_storage_directory(
        values.get_string("path"),
        overcommit=values.get_bool("overcommit"),
        kubeconfig=values.get_string("kubeconfig"),
    )
    try:
        config = load_kubeconfig(values.get_string("kubeconfig"))
    except ConfigError as error:
        raise UsageError(str(error)) from error
    registry = os.path.join(values.get_string("kubelet-root-dir"), "plugins_registry")
    # These are the kubelet's directories, whose mode must not depend on which service starts first.
    own_umask = os.umask(0o027)
    try:
        os.makedirs(registry, exist_ok=True)
    finally:
        os.umask(own_umask)
    host, _, port = values.get_string("healthz-bind-address").rpartition(":")
    clock = RealClock()
    async with Client(config, f"node-storage/{GIT_VERSION}") as client:
        informers = SharedInformerFactory(client, clock)
        recorder = events.EventRecorder(client, node_storage.DRIVER, host=node, clock=clock)
        volume_provisioner = provisioner.Provisioner(
            client,
            informers,
            disk,
            volume_copies,
            recorder,
            node,
            clock,
            lambda: capacities.request_exact_update(),
        )
        capacities = capacity.CapacityPublisher(
            client,
            node,
            clock,
            lambda: disk.available_bytes(volume_provisioner.volume_sizes()),
            volume_provisioner.storage_class_names,
        )

        async def publish_capacities() -> None:
            await volume_provisioner.wait_for_sync()
            await capacities.run()

        snapshots = snapshotter.Snapshotter(
            client,
            disk,
            volume_copies,
            recorder,
            node,
            clock,
            volume_provisioner.volume_sizes,
            lambda: capacities.request_exact_update(),
        )

        async def take_snapshots() -> None:
            await volume_provisioner.wait_for_sync()
            await snapshots.run()

        plugin = driver.Driver(disk, volume_copies, node, volume_provisioner.volume_sizes)
        server = Server(plugin.grpc_methods())
        health = HealthServer(
            checks={"registration": lambda: plugin.registration_error}, name="node-storage", flags=values
        )
        await health.start(host, int(port), None)
        socket_path = os.path.join(registry, f"{node_storage.DRIVER}-reg.sock")
        await server.start(socket_path)
        app.notify("READY=1")
        try:
            await app.run_until_stopped(
                stop,
                ("informers", informers.run),
                ("events", recorder.run),
                ("volumes", volume_provisioner.run),
                ("capacity", publish_capacities),
                ("snapshots", take_snapshots),
                (
                    "registration",
                    lambda: registration_retry.run(socket_path, lambda: plugin.registration_error, clock),
                ),
            )
        finally:
            await server.stop()
            await plugin.meter.close()
            await health.stop()


def main() -> None:
    """Parses the command line and runs; exits 1 with one line for a bad flag or file."""
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION, node_name)
    logs.start(values)
    raise SystemExit(app.run(lambda stop: serve(values, stop)))


if __name__ == "__main__":
    main()
