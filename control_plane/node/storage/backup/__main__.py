"""Entry point of volume-backup, which performs one scheduled run or one request of the installer, as root."""

import os
import sys
from pathlib import Path

import msgspec

from control_plane import GIT_VERSION
from control_plane.component_base import logs
from control_plane.component_base.flags import Flag, FlagSet
from control_plane.lib.volume_copies import messages, requests
from control_plane.node.storage import pausing
from control_plane.node.storage.backup import contents, copying, restoring, store
from control_plane.node.storage.backup import disk as disks

FLAG_SET = FlagSet(
    "volume-backup",
    (
        Flag("config", "string", "/etc/kubernetes/volume-backup.json", "path to the configuration"),
        Flag("request", "bool", False, "answer one request of the installer on standard input, and exit"),
        Flag("thaw", "bool", False, "only resume the pods that a killed run has left paused"),
    ),
)


def _inspect(disk: disks.Disk, request: messages.Inspect) -> messages.Reply:
    volumes = disk.names()
    return messages.Reply(
        volumes=tuple(volumes),
        mounted=disks.mounted_volumes(),
        unfinished=disk.unfinished(),
        kept=tuple(disk.names(disks.REPLACED_PREFIX)),
        used_bytes={
            name: contents.used_bytes(disk.volume(name)) for name in request.measure if name in volumes
        },
        free_bytes=disk.free_bytes(),
    )


def handle(config: store.Configuration, request: messages.NodeRequest) -> messages.Reply:
    """Raises: messages.VolumeError, OSError."""
    disk = disks.Disk(config.path, config.run_directory)
    if isinstance(request, messages.Inspect):
        return _inspect(disk, request)
    with disk.lock(request.volume):
        match request:
            case messages.Backup():
                return copying.run_requested(config, disk, request)
            case messages.Stage():
                return messages.Reply(inode=restoring.stage(config, disk, request))
            case messages.Digest():
                return messages.Reply(digest=restoring.digest(disk, request))
            case messages.Activate():
                return messages.Reply(kept=restoring.activate(disk, request))
            case messages.Retire():
                return messages.Reply(kept=restoring.retire(disk, request))
            case messages.Hold():
                restoring.hold(disk, request.volume)
            case messages.Abort():
                restoring.abort(disk, request.volume)
    return messages.Reply()


def main() -> None:
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION)
    logs.start(values)
    os.umask(0o077)
    try:
        config = msgspec.json.decode(Path(values.get_string("config")).read_bytes(), type=store.Configuration)
        pausing.thaw_leftovers(config.path)
        if values.get_bool("request"):
            requests.answer(messages.NodeRequest, lambda request: handle(config, request))
        elif not values.get_bool("thaw"):
            requests.exit_on_signals()
            if not copying.run_scheduled(config, disks.Disk(config.path, config.run_directory)):
                raise SystemExit(1)
    except (messages.VolumeError, OSError, msgspec.DecodeError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
