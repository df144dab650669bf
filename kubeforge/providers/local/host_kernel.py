"""Changes the host's kernel for local machines, which share it, and reverts that after the last cluster.

The changes last until the next reboot, and so does their record in /run.
"""

import contextlib
import fcntl
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.local import command

SYSCTL_MINIMUMS = {
    "fs/inotify/max_user_instances": 8192,
    "fs/inotify/max_user_watches": 524288,
    "net/ipv4/ip_forward": 1,
}
"""Minimum sysctl values. Each systemd uses about seven of root's 128 inotify instances, and traffic needs
forwarding to leave the bridge.
"""
_BRIDGE_FILTER = "br_netfilter"
_BRIDGE_PREFIX = "kf-"


class _KernelChanges(msgspec.Struct):
    """The original value of each raised sysctl, and whether br_netfilter was loaded for the machines."""

    sysctls: dict[str, int] = {}
    loaded_bridge_filter: bool = False


def configure(modules: Sequence[str], progress: interface.Progress, root: Path = Path("/")) -> None:
    """Load the modules that the machines need and raise kernel limits. `root` is the host's file system.

    Raises: interface.ProvisionError if the kernel cannot filter bridged traffic or a limit cannot be raised.
    """
    with _locked_change_record(root) as changes:
        bridge_settings = root / "proc/sys/net/bridge"
        if not bridge_settings.exists():
            progress("", f"loading the kernel module {_BRIDGE_FILTER}")
            command.run(
                ["modprobe", _BRIDGE_FILTER],
                hint="local machines need it; reboot if the kernel was updated, or install its modules",
            )
            changes.loaded_bridge_filter = True
            # The module would also send the traffic of the host's own bridges through the host's firewall.
            for setting_file in bridge_settings.glob("bridge-nf-call-*"):
                setting_file.write_text("0\n")
        for name in modules:
            # A built-in feature may have no entry there. If one is really missing, the machine reports it.
            if not (root / "sys/module" / name).exists() and command.succeeds(["modprobe", name]):
                progress("", f"loaded the kernel module {name}")
        for name, minimum in SYSCTL_MINIMUMS.items():
            path = root / "proc/sys" / name
            if (original_value := int(path.read_text())) < minimum:
                raise_sysctl(path, minimum)
                changes.sysctls[name] = original_value


def revert_kernel_changes(root: Path = Path("/")) -> None:
    """Undo `configure`, unless another local cluster exists.

    Forwarding and br_netfilter stay while the host has any bridge, because Docker or libvirt may need them.
    Other modules stay loaded, because unloading one deletes the devices that other programs created with it.
    """
    if not _record_path(root).exists():
        return
    with _locked_change_record(root) as changes:
        bridges = [path.parent.name for path in root.glob("sys/class/net/*/bridge")]
        if any(name.startswith(_BRIDGE_PREFIX) for name in bridges):
            return
        for name in list(changes.sysctls):
            if bridges and name.startswith("net/"):
                continue
            path, original_value = root / "proc/sys" / name, changes.sysctls.pop(name)
            if int(path.read_text()) == SYSCTL_MINIMUMS.get(name):
                path.write_text(f"{original_value}\n")
        if changes.loaded_bridge_filter and not bridges:
            changes.loaded_bridge_filter = not command.succeeds(["modprobe", "--remove", _BRIDGE_FILTER])


def raise_sysctl(path: Path, minimum: int) -> None:
    """Raise a kernel setting to `minimum`; a higher one is left alone."""
    if int(path.read_text()) >= minimum:
        return
    try:
        path.write_text(f"{minimum}\n")
    except OSError as error:
        raise interface.ProvisionError(
            f"cannot raise {path} to {minimum}: {error.strerror}",
            hint=f"set it yourself: echo {minimum} > {path}",
        ) from error


def _record_path(root: Path) -> Path:
    return root / "run/kubeforge-host.json"


@contextlib.contextmanager
def _locked_change_record(root: Path) -> Iterator[_KernelChanges]:
    """Yield the record, locked against the runs of other clusters, and save it afterwards."""
    with _record_path(root).open("a+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        changes = msgspec.json.decode(file.read() or b"{}", type=_KernelChanges)
        try:
            yield changes
        finally:
            file.truncate(0)
            file.write(msgspec.json.encode(changes))
