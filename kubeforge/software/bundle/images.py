"""Builds the pause image and the test image locally, so that no registry is needed.

`pause`, `nettool` and `testserver` are the project's small static C programs, compiled with the Python
package ziglang. busybox comes from the busybox-static package, and is omitted if there is no apt or the
target has another architecture.
"""

import atexit
import functools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import msgspec

from kubeforge import errors, paths
from kubeforge.software.bundle import cache, oci, python_dependencies

PAUSE = "localhost/kubeforge/pause:1"
BUSYBOX = "localhost/kubeforge/busybox:1"
PROGRAMS = Path(__file__).resolve().parent / "programs"
_NETWORK_NAMES = ("hostname-server", "wget", "httpget", "resolve")
_STATIC_OPTIONS = ("-Os", "-static", "-s")
_PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_PASSWD = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/nonexistent:/bin/false\n"
_GROUP = "root:x:0:\nnobody:x:65534:\n"

type Build = Callable[[Path, str], None]


class Image(msgspec.Struct, frozen=True, kw_only=True):
    """A built-in image: its name, its file name in the bundle, and its build function."""

    name: str
    tar: str
    build: Build


def cached_image_tar(image: Image, arch: str, store: cache.Cache, progress: Callable[[str], None]) -> Path:
    """Return the image's tar for `arch`, building it when it is not cached.

    Raises: errors.BundleError.
    """
    sources = {path.name: cache.file_digest(path) for path in sorted(PROGRAMS.glob("*.c"))}
    code = {name: cache.file_digest(Path(__file__).with_name(name)) for name in ("images.py", "oci.py")}
    key = {"image": image.name, "arch": arch, "sources": sources, "code": code}

    def build(directory: Path) -> None:
        progress(f"building {image.name} for {arch}")
        image.build(directory / image.tar, arch)

    return store.get_or_fetch("images", key, build, name=f"the image {image.name} for {arch}") / image.tar


def _build_pause(target: Path, arch: str) -> None:
    files = [oci.File(path="pause", data=_compile_static_program("pause", arch))]
    config = {"Entrypoint": ["/pause"], "User": "65535:65535", "WorkingDir": "/"}
    oci.write_image(target, name=PAUSE, arch=arch, layers=[oci.build_layer(files)], config=config)


def _build_busybox(target: Path, arch: str) -> None:
    directories = [
        oci.File(path=name) for name in ("bin", "dev", "etc", "proc", "root", "sys", "usr", "usr/bin", "var")
    ]
    directories += [oci.File(path=name, mode=0o1777) for name in ("tmp", "var/tmp")]
    files = [
        oci.File(path="etc/passwd", data=_PASSWD.encode(), mode=0o644),
        oci.File(path="etc/group", data=_GROUP.encode(), mode=0o644),
        oci.File(path="bin/nettool", data=_compile_static_program("nettool", arch)),
        oci.File(path="bin/testserver", data=_compile_static_program("testserver", arch)),
        *(oci.File(path=f"bin/{name}", link="nettool", mode=0o777) for name in _NETWORK_NAMES),
    ]
    command = ["hostname-server"]
    busybox = _fetch_static_busybox() if arch == python_dependencies.host_arch() else None
    if busybox is not None:
        binary, names = busybox
        files.append(oci.File(path="bin/busybox", data=binary))
        applets = [name for name in names if name not in (*_NETWORK_NAMES, "busybox")]
        files += [oci.File(path=f"bin/{name}", link="busybox", mode=0o777) for name in applets]
        command = ["sh"]
    config = {"Cmd": command, "Env": [_PATH], "WorkingDir": "/"}
    oci.write_image(
        target, name=BUSYBOX, arch=arch, layers=[oci.build_layer([*directories, *files])], config=config
    )


IMAGES = (
    Image(name=PAUSE, tar="pause.tar", build=_build_pause),
    Image(name=BUSYBOX, tar="busybox.tar", build=_build_busybox),
)


def _compile_static_program(program: str, arch: str) -> bytes:
    """Return a static program for `arch`.

    Raises: errors.BundleError if the compiler fails.
    """
    with tempfile.TemporaryDirectory(prefix="kubeforge-") as directory:
        output = Path(directory) / program
        environment = os.environ | {"HOME": paths.home()}  # Zig keeps its cache there.
        source = PROGRAMS / f"{program}.c"
        commands = _commands_with_packaged_musl(source, output, arch)
        if commands and all(_run(command, environment).returncode == 0 for command in commands):
            return output.read_bytes()
        # Zig works for any target, but first builds musl, which takes a hundred times as long.
        command = [sys.executable, "-m", "ziglang", "cc", f"--target={arch}-linux-musl", *_STATIC_OPTIONS]
        result = _run([*command, "-o", str(output), str(source)], environment)
        if result.returncode:
            raise errors.BundleError(
                f"compiling {program} for {arch} failed: {(result.stderr.strip().splitlines() or ['?'])[-1]}",
                hint="to avoid the compiler, set images.pause and images.test to images in a registry",
            )
        return output.read_bytes()


def _commands_with_packaged_musl(source: Path, output: Path, arch: str) -> list[list[str]]:
    """Return the commands that build a program with the distribution's musl, or none if it has none."""
    if sys.platform != "linux" or arch != python_dependencies.host_arch():
        return []
    if shutil.which("musl-gcc"):
        return [["musl-gcc", *_STATIC_OPTIONS, "-o", str(output), str(source)]]
    # On other architectures, musl needs the compiler's library for its floating-point numbers.
    if arch != "x86_64" or not (root := _fetch_package("musl-dev")):
        return []
    zig, target = [sys.executable, "-m", "ziglang"], f"{arch}-linux-musl"
    headers, code = str(root / "usr/include" / target), f"{output}.o"
    start, prologue, library, epilogue = (
        str(root / "usr/lib" / target / name) for name in ("crt1.o", "crti.o", "libc.a", "crtn.o")
    )
    compiler = [*zig, "clang", f"--target={target}", "-Os", "-nostdinc", "-isystem", headers]
    linker = [*zig, "ld.lld", "-static", "-s", "--gc-sections", "-o", str(output)]
    return [[*compiler, "-c", "-o", code, str(source)], [*linker, start, prologue, code, library, epilogue]]


def _run(
    command: list[str], environment: dict[str, str], directory: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a program, and leave an ordinary failure to the caller.

    Raises: errors.BundleError if it is interrupted, which is how a background thread learns of Ctrl-C.
    """
    result = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    if -result.returncode in (signal.SIGINT, signal.SIGTERM):
        raise errors.BundleError(f"{Path(command[0]).name} was interrupted", hint="run the command again")
    return result


def _fetch_static_busybox() -> tuple[bytes, list[str]] | None:
    """Return the static busybox of this computer's system and its applets, or None where there is no apt."""
    root = _fetch_package("busybox-static")
    busybox_path = root and next((path for path in root.rglob("bin/busybox") if path.is_file()), None)
    if busybox_path is None:
        return None
    listing = subprocess.run([str(busybox_path), "--list"], check=True, capture_output=True, text=True)
    return busybox_path.read_bytes(), listing.stdout.split()


@functools.cache
def _fetch_package(name: str) -> Path | None:
    """Return a directory with the files of this system's package, or None if apt cannot download it."""
    if shutil.which("apt-get") is None or shutil.which("dpkg-deb") is None:
        return None
    directory = Path(tempfile.mkdtemp(prefix="kubeforge-"))
    atexit.register(paths.remove_cache, directory)
    directory.chmod(0o755)
    if not _run_apt(["apt-get", "download", name], directory):
        return None
    package = next(directory.glob(f"{name}*.deb"), None)
    if package is None:
        return None
    subprocess.run(["dpkg-deb", "-x", str(package), str(directory / "root")], check=True, capture_output=True)
    return directory / "root"


def _run_apt(command: list[str], directory: Path | None = None) -> bool:
    """Run apt-get, retrying after a package list update, and return whether it succeeded."""
    if shutil.which("apt-get") is None:
        return False
    environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
    for attempt in (command, ["apt-get", "update", "-q"], command):
        result = _run(attempt, environment, directory)
        if attempt is command and result.returncode == 0:
            return True
    return False
