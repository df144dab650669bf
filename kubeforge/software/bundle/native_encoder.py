"""Builds the API server's native protobuf encoder, which goes into the nodes' wheel.

The library uses neither Python's headers nor a C library, so ziglang builds it for any architecture in about
a second, and with the same result on every admin host. The API server also works without it.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from kubeforge import errors, resources
from kubeforge.software.bundle import cache

SOURCE = resources.PACKAGE.parent / "control_plane/api/protobuf_native.c"
#: Where `control_plane.api.protobuf_native` looks for the library.
PATH_IN_WHEEL = "control_plane/api/libprotobuf_native.so"
_COMPILER_FLAGS = ("-std=c23", "-O2", "-g0", "-fPIC", "-ffreestanding", "-nostdlib", "-fno-stack-protector")
_LINKER_FLAGS = ("-shared", "--strip-all", "-z", "now", "-z", "noexecstack")


def files_for_wheel(arch: str, store: cache.Cache, progress: Callable[[str], None]) -> dict[str, Path]:
    """Return the library by its name in the wheel. A failed build is reported, and returns nothing."""
    try:
        return {PATH_IN_WHEEL: cached_library(arch, store)}
    except errors.BundleError as error:
        progress(f"warning: {error}; API servers will use the slower Python encoder until `up` can build it")
        return {}


def cached_library(arch: str, store: cache.Cache, source: Path = SOURCE) -> Path:
    """Return the library for Linux on `arch`, building it when it is not cached.

    Raises: errors.BundleError.
    """
    name = Path(PATH_IN_WHEEL).name
    key = {"arch": arch, "source": cache.file_digest(source), "flags": [_COMPILER_FLAGS, _LINKER_FLAGS]}
    directory = store.get_or_fetch(
        "native-encoder",
        key,
        lambda output: _build(source, arch, output / name),
        name=f"the protobuf encoder for {arch}",
    )
    return directory / name


def _build(source: Path, arch: str, library: Path) -> None:
    # `zig cc` would build its runtime library before it links, which takes much longer than these two steps.
    steps = (
        ("cc", f"--target={arch}-linux-none", *_COMPILER_FLAGS, "-c", str(source), "-o", "encoder.o"),
        ("ld.lld", *_LINKER_FLAGS, "encoder.o", "-o", str(library.absolute())),
    )
    with tempfile.TemporaryDirectory(prefix="kubeforge-") as directory:
        environment = os.environ | {"ZIG_GLOBAL_CACHE_DIR": directory, "ZIG_LOCAL_CACHE_DIR": directory}
        for step in steps:
            command = [sys.executable, "-m", "ziglang", *step]
            result = subprocess.run(
                command, cwd=directory, env=environment, capture_output=True, text=True, check=False
            )
            if result.returncode:
                reason = (result.stderr.strip().splitlines() or [f"exit code {result.returncode}"])[-1]
                raise errors.BundleError(f"compiling the protobuf encoder for {arch} failed: {reason}")
