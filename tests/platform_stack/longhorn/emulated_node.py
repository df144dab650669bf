"""Turns an installed local machine into an emulated VM, whose own kernel has iSCSI.

An installation under emulation takes very long. So `up` runs on a container, whose files then become the
VM's disk. For the cluster, the node reboots.
"""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from kubeforge.providers.local import network, podman_containers
from tests.e2e.cluster import run
from tests.e2e.machines import Servers

#: Needs the package mirror. The machine image masks the units that a container must not run.
INSTALL_KERNEL = """
export DEBIAN_FRONTEND=noninteractive
mkdir -p /etc/initramfs-tools/conf.d
printf 'MODULES=list\\nCOMPRESSLEVEL=1\\nRESUME=none\\nFSTYPE=ext4\\n' >/etc/initramfs-tools/conf.d/small
printf '%s\\n' virtio_pci virtio_blk ext4 >/etc/initramfs-tools/modules
apt-get update
apt-get install --yes --no-install-recommends linux-image-cloud-amd64
"""
_VM_ONLY_UNITS = (
    *("systemd-udevd.service", "systemd-udevd-kernel.socket", "systemd-udevd-control.socket"),
    *("systemd-udev-trigger.service", "systemd-modules-load.service"),
)
_KERNEL_ARGUMENTS = (
    "root=/dev/vda rw quiet net.ifnames=0 mitigations=off no_timer_check norandmaps init_on_alloc=0 "
    "cryptomgr.notests nowatchdog console=ttyS0"
)
_WRITE_DISK = """
container=$1 root=$2 disk=$3
podman inspect --format '{{range .Mounts}}{{.Source}} {{.Destination}}{{println}}{{end}}' "$container" |
  while read -r source target; do [ -z "$source" ] || mount --bind "$source" "$root$target"; done
mkfs.ext4 -qF -E lazy_itable_init=0 -d "$root" "$disk" 16G
"""


@contextlib.contextmanager
def private_network(servers: Servers, bridge: network.Network) -> Iterator[None]:
    """Moves this thread and the machines' ports to a new network namespace, which has no way out."""
    with Path("/proc/thread-self/ns/net").open() as outer:
        os.unshare(os.CLONE_NEWNET)
        try:
            network.run_ip_batch(["link set lo up", *network.bridge_commands(bridge)])
            outside = ("nsenter", f"--net=/proc/{os.getpid()}/fd/{outer.fileno()}")
            for name, address in servers.addresses.items():
                port = bridge.machine_port(name, address).interface
                run(*outside, "ip", "link", "set", port, "netns", str(os.getpid()))
                run("ip", "link", "set", port, "master", bridge.bridge_name, "up")
            yield
        finally:
            os.setns(outer, os.CLONE_NEWNET)


@contextlib.contextmanager
def reboot_as_vm(servers: Servers, bridge: network.Network, name: str, directory: Path) -> Iterator[None]:
    """The machine must have run `INSTALL_KERNEL`. The console's output is in the file `console`."""
    port, disk = bridge.machine_port(name, servers.addresses[name]), directory / "disk"
    container = podman_containers.container_name(servers.name, name)
    servers.shell(name, "systemctl enable systemd-networkd iscsid")
    podman_containers.kill(servers.name, name)
    network.disconnect(port)
    with contextlib.ExitStack() as cleanup:
        root = Path(run("podman", "mount", container).stdout.strip())
        cleanup.callback(run, "podman", "unmount", container)
        for unit in _VM_ONLY_UNITS:
            (root / "etc/systemd/system" / unit).unlink()
        (root / "etc/hostname").write_text(name)
        (root / "etc/modules-load.d/vm.conf").write_text("overlay\nbr_netfilter\nnf_conntrack\n")
        (root / "etc/systemd/network/eth0.network").write_text(
            f"[Match]\nName=eth0\n[Network]\nAddress={port.address}/{bridge.prefix_length}\n"
            f"Gateway={bridge.gateway}\n"
        )
        cleanup.callback(disk.unlink, missing_ok=True)
        run("unshare", "--mount", "sh", "-ec", _WRITE_DISK, "sh", container, root, disk, seconds=900)

        tap = port.interface
        network.run_ip_batch([f"tuntap add {tap} mode tap", f"link set {tap} master {bridge.bridge_name} up"])
        (kernel,), (initrd,) = root.glob("boot/vmlinuz-*"), root.glob("boot/initrd.img-*")
        command = ["qemu-system-x86_64", "-machine", "q35", "-cpu", "Westmere", "-smp", "2", "-m", "6G"]
        command += ["-accel", "tcg,tb-size=1024", "-nodefaults", "-display", "none"]
        command += ["-kernel", str(kernel), "-initrd", str(initrd), "-append", _KERNEL_ARGUMENTS]
        command += ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng-pci"]
        command += ["-netdev", f"tap,id=net,ifname={tap},script=no", "-serial", f"file:{directory}/console"]
        command += ["-device", f"virtio-net-pci,netdev=net,romfile=,mac={port.mac}"]
        process = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL))
        cleanup.callback(process.terminate)
        yield
