"""A Debian VM in plain QEMU, for what the libvirt provider cannot create: an admin host, or another CPU.

QEMU loads the distribution's kernel directly. The VM is on a bridge that reaches only the package mirror.
"""

import contextlib
import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from kubeforge.providers.local import host, host_kernel, image, keys, network, provider
from tests.e2e.cluster import eventually, run
from tests.support import egress
from tests.vm.machine import SLOW

_CACHE = Path(__file__).parents[2] / ".cache/vm"
_SCRIPT = Path(__file__).with_name("customize_server.sh")
_PACKAGES = (*image.BARE_PACKAGES, "initramfs-tools", "e2fsprogs", "libpam-systemd", "apparmor", "zstd")
#: Neither CPU has the extensions that are slow to emulate, such as AVX, SVE and pointer authentication.
_QEMU = {
    "amd64": (("qemu-system-x86_64", "-machine", "q35", "-cpu", "Westmere"), "ttyS0"),
    "arm64": (("qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72"), "ttyAMA0"),
}
_KERNEL_ARGUMENTS = (
    "root=/dev/vda rw quiet net.ifnames=0 mitigations=off no_timer_check norandmaps init_on_alloc=0 "
    "cryptomgr.notests nowatchdog"
)


def copy_installation(release: str, arch: str, packages: Sequence[str], target: Path) -> None:
    """Copies a server installation with these packages to ``target``. It is built once for each recipe."""
    spec = msgspec.structs.replace(image.image_spec("bare", release), packages=(*_PACKAGES, *packages))
    recipe = hashlib.sha256(_SCRIPT.read_bytes() + " ".join(spec.packages).encode()).hexdigest()[:12]
    cached = _CACHE / f"{release}-{arch}-{recipe}"
    if not cached.exists():
        host.prepare(lambda machine, step: None, release)
        _CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_CACHE) as directory:
            tree = Path(directory, "tree")
            changes = {"-": str(tree), "--format=tar": "--skip=cleanup/apt/lists"}
            program, *arguments = (changes.get(word, word) for word in image.build_command(spec, _SCRIPT))
            # The kernel's installation would otherwise build an initramfs with every driver.
            initramfs_config = "printf 'MODULES=list\\nCOMPRESSLEVEL=1\\nRESUME=none\\nFSTYPE=ext4\\n'"
            settings = '"$1"/etc/initramfs-tools/conf.d'
            options = (
                f"--architectures={arch}",
                f"--setup-hook=mkdir -p {settings}; {initramfs_config} >{settings}/small",
            )
            # In a mount namespace, so that an interrupted build leaves nothing mounted in the directory.
            subprocess.run(["unshare", "--mount", program, *options, *arguments], check=True)
            tree.rename(cached)
    run("cp", "--archive", "--reflink=auto", cached, target, seconds=SLOW)


class Server:
    """A VM at ``prefix``.2, with this computer as its gateway at ``prefix``.1."""

    def __init__(self, directory: Path, name: str, prefix: str) -> None:
        self.directory, self.name = directory, name
        self.address, self.key = f"{prefix}.2", directory / "key"
        self.network = network.Network(cluster=name, subnet=f"{prefix}.0/24")

    def ssh_command(self, script: str) -> list[str]:
        options = (
            "BatchMode=yes",
            "KexAlgorithms=curve25519-sha256",
            "ConnectTimeout=60",
            "ServerAliveInterval=300",
        )
        files = (f"-i{self.key}", f"-oUserKnownHostsFile={self.directory}/known_hosts")
        return [
            "ssh",
            *(f"-o{option}" for option in options),
            *files,
            f"root@{self.address}",
            f"set -e; {script}",
        ]

    def run_shell(self, script: str, *, text: str | None = None, expect: int | None = 0) -> str:
        return run(*self.ssh_command(script), text=text, seconds=SLOW, expect=expect).stdout.strip()

    def boot_id(self) -> str:
        """Empty while the VM is unreachable."""
        return self.run_shell("cat /proc/sys/kernel/random/boot_id", expect=None)

    def wait_for_boot(self, previous: str = "") -> None:
        eventually(
            lambda: self.boot_id() not in ("", previous), seconds=SLOW, what=f"the boot in {self.directory}"
        )
        self.run_shell("systemctl is-system-running --wait", expect=None)

    def reboot(self) -> None:
        previous = self.boot_id()
        self.run_shell("systemctl reboot", expect=None)
        self.wait_for_boot(previous)

    def _write_disk(self, tree: Path) -> Path:
        host_key = keys.load_or_generate(self.directory / "host_key")
        (self.directory / "known_hosts").write_text(keys.render_known_hosts({self.address: host_key.public}))
        interface = (
            f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nGateway={self.network.gateway}\n"
        )
        files = provider.machine_files(self.name, self.address, keys.load_or_generate(self.key), host_key)
        files["/etc/hostname"] = (0o644, self.name.encode())
        files["/etc/resolv.conf"] = (0o644, provider.read_host_resolv_conf())
        files["/etc/systemd/network/eth0.network"] = (0o644, interface.encode())
        for name, (mode, content) in files.items():
            path = tree / name.lstrip("/")
            path.unlink(missing_ok=True)
            path.touch(mode)
            path.write_bytes(content)
        disk = self.directory / "disk"
        run("mkfs.ext4", "-qF", "-E", "lazy_itable_init=0", "-d", tree, disk, "16G", seconds=SLOW)
        return disk

    @contextlib.contextmanager
    def running(self, tree: Path, release: str, arch: str) -> Iterator[None]:
        """Boots the installation in ``tree``. The console's output is in the file `console`."""
        disk, tap = self._write_disk(tree), f"kft-{os.getpid()}"
        (kernel,), (initrd,) = tree.glob("boot/vmlinuz-*"), tree.glob("boot/initrd.img-*")
        machine, console = _QEMU[arch]
        command = [*machine, "-nodefaults", "-display", "none", "-m", "6G", "-accel", "tcg,tb-size=1024"]
        # The VM's clock advances with its instructions. In real time, timers alone would keep its CPU busy.
        command += ["-icount", "shift=0"]
        command += ["-kernel", kernel, "-initrd", initrd, "-append", f"{_KERNEL_ARGUMENTS} console={console}"]
        command += ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng-pci"]
        command += [
            "-netdev",
            f"tap,id=net,ifname={tap},script=no",
            "-device",
            "virtio-net-pci,netdev=net,romfile=",
        ]
        command += ["-serial", f"file:{self.directory}/console"]
        with contextlib.ExitStack() as cleanup:
            egress.restrict_egress(self.name, self.network.subnet, mirror_for=release)
            cleanup.callback(egress.remove_egress_rules, self.name)
            cleanup.callback(host_kernel.revert_kernel_changes)
            cleanup.callback(network.remove_bridge, self.network)
            network.ensure_bridge(self.network)
            host_kernel.configure((), print)
            network.run_ip_batch(
                [f"tuntap add {tap} mode tap", f"link set {tap} master {self.network.bridge_name} up"]
            )
            cleanup.callback(run, "ip", "link", "delete", tap)
            process = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL))
            cleanup.callback(process.terminate)
            self.wait_for_boot()
            yield
