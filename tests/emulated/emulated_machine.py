"""A QEMU-emulated machine whose kernel has modules that this computer's kernel lacks.

It boots a locally installed kernel with this computer's file system, read-only under an in-memory overlay,
runs one command as root and exits. Its only network is what the command creates.
"""

import lzma
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

_ROOT = Path(__file__).parents[2]
#: Without what the other tests of a folder need: reading it takes longer there than these tests.
_PYTEST = "-c /dev/null --noconftest --import-mode=importlib -p no:cacheprovider --color=no -W error"
_PROGRAMS = ("qemu-system-x86_64", "busybox")
#: For the file system; kernels may have them built in.
_FOR_FILES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")
_INIT = """#!/busybox sh
/busybox mkdir /bin /proc /lower /upper /system
/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
for module in /modules/*; do insmod $module; done
mount -t 9p -o ro,trans=virtio,version=9p2000.L,msize=512000,cache=loose host /lower
mount -t tmpfs tmpfs /upper
mkdir /upper/changes /upper/work
mount -t overlay -o lowerdir=/lower,upperdir=/upper/changes,workdir=/upper/work overlay /system
mount -t proc proc /system/proc
mount -t sysfs sysfs /system/sys
mount -t devtmpfs dev /system/dev
mount -t tmpfs tmpfs /system/run
cp /script /system/run/script
exec switch_root /system /bin/sh /run/script
"""


class Kernel(msgspec.Struct, frozen=True):
    image: Path
    modules: Path

    def files(self, names: Iterable[str]) -> list[Path]:
        """The modules and their dependencies, in load order."""
        dependencies = dict(
            line.split(":") for line in (self.modules / "modules.dep").read_text().splitlines()
        )
        paths = {Path(path).name.partition(".")[0]: path for path in dependencies}
        requested = [paths[name] for name in names if name in paths]
        ordered = [path for module in requested for path in (*reversed(dependencies[module].split()), module)]
        return [self.modules / path for path in dict.fromkeys(ordered)]


def find_kernel_with_module(module: str) -> Kernel | None:
    """The newest kernel that has the module and that this computer can emulate."""
    if not all(map(shutil.which, _PROGRAMS)) or os.uname().machine != "x86_64":
        return None
    for modules in sorted(Path("/lib/modules").glob("*"), reverse=True):
        candidate = Kernel(Path("/boot") / f"vmlinuz-{modules.name}", modules)
        if not os.access(candidate.image, os.R_OK) or not (modules / "modules.dep").exists():
            continue
        if candidate.files([module]) and all(
            path.suffix in (".ko", ".xz") for path in candidate.files(_FOR_FILES)
        ):
            return candidate
    return None


def pytest_script(tests: str, modules: Iterable[str]) -> str:
    """A script for ``run`` that loads kernel modules and runs tests from this directory."""
    return f"""
export PATH=/usr/sbin:/usr/bin:/sbin:/bin PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
export PYTHONPYCACHEPREFIX={sys.pycache_prefix or ""}
cd {_ROOT}
modprobe -a {" ".join(modules)}
{sys.executable} -m pytest {_PYTEST} --rootdir={_ROOT} {_ROOT / tests}
"""


def run(kernel: Kernel, script: str, directory: Path, *, seconds: int, options: str = "") -> str:
    """Returns a shell script's output in the VM.

    ``directory`` is for boot files, ``options`` for the kernel.
    """
    command = qemu_command(kernel, script, directory, options=options)
    result = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds
    )
    return result.stdout + result.stderr


def qemu_command(kernel: Kernel, script: str, directory: Path, *, options: str = "") -> list[str]:
    """Writes the boot files, and returns the command for a VM that runs a script and prints its output."""
    files = {
        "init": _INIT.encode(),
        "busybox": Path(shutil.which("busybox") or "").read_bytes(),
        "script": f"{script}\necho o > /proc/sysrq-trigger\nexec sleep 60\n".encode(),
    }
    for number, path in enumerate(kernel.files(_FOR_FILES)):
        content = path.read_bytes()
        files[f"modules/{number:02}"] = lzma.decompress(content) if path.suffix == ".xz" else content
    initial = directory / "initial"
    initial.write_bytes(_build_initramfs(files))
    command = ["qemu-system-x86_64", "-accel", "tcg", "-cpu", "max", "-m", "1G", "-smp", "1"]
    command += ["-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"]
    command += ["-kernel", str(kernel.image), "-initrd", str(initial)]
    command += ["-append", f"console=ttyS0 panic=-1 no_timer_check mitigations=off quiet {options}"]
    command += ["-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"]
    return command


def _build_initramfs(files: Mapping[str, bytes]) -> bytes:
    """An archive in the kernel's cpio newc format, with all files executable."""
    content = b""
    entries = [("modules", 0o40755, b""), *((name, 0o100755, data) for name, data in files.items())]
    for number, (name, mode, data) in enumerate((*entries, ("TRAILER!!!", 0, b"")), 1):
        fields = (number, mode, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name) + 1, 0)
        for part in ("070701" + "".join(f"{field:08x}" for field in fields) + f"{name}\0", data):
            content += part.encode() if isinstance(part, str) else part
            content += bytes(-len(content) % 4)
    return content
