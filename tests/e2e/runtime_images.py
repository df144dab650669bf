"""Builds the images of test_runtimes.py."""

import platform
import re
import struct
from pathlib import Path
from typing import Any

from kubeforge.software.bundle import oci
from tests.support import host_programs, image_recipes

WASM, GREETING = "localhost/hello-wasm:1", "Hello from Wasm\n"


def _write(path: Path, name: str, files: list[oci.File], config: dict[str, Any]) -> Path:
    oci.write_image(path, name=name, arch=platform.machine(), layers=[oci.build_layer(files)], config=config)
    return path


def wasm_module() -> bytes:
    """A WASI module that prints GREETING. Source: the WebAssembly core specification, "Binary Format"."""

    def sized(content: bytes) -> bytes:
        assert len(content) < 128
        return bytes([len(content)]) + content

    memory = struct.pack("<II", 8, len(GREETING)) + GREETING.encode()
    sections = {
        1: b"\x02\x60\x04\x7f\x7f\x7f\x7f\x01\x7f\x60\x00\x00",  # the types of fd_write and _start
        2: b"\x01" + sized(b"wasi_snapshot_preview1") + sized(b"fd_write") + b"\x00\x00",
        3: b"\x01\x01",  # one function
        5: b"\x01\x00\x01",  # one page of memory
        7: b"\x02" + sized(b"memory") + b"\x02\x00" + sized(b"_start") + b"\x00\x01",
        10: b"\x01" + sized(b"\x00\x41\x01\x41\x00\x41\x01\x41\x3c\x10\x00\x1a\x0b"),  # fd_write(1, 0, 1, 60)
        11: b"\x01\x00\x41\x00\x0b" + sized(memory),
    }
    return b"\0asm\x01\0\0\0" + b"".join(bytes([key]) + sized(value) for key, value in sections.items())


def write_wasm_image(path: Path) -> Path:
    return _write(path, WASM, [oci.File(path="hello.wasm", data=wasm_module())], {"Cmd": ["/hello.wasm"]})


def write_registry_image(path: Path) -> Path:
    """Debian's docker-registry, which stands in for Docker Hub's image with the same port and directory."""
    program = image_recipes.program("docker-registry")
    config = (
        b"version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/registry}}\nhttp: {addr: ':5000'}\n"
    )
    files = [
        *host_programs.program_with_libraries(Path(program), "registry"),
        oci.File(path="config.yml", data=config),
    ]
    (name,) = re.findall(r"image: (\S+)", (image_recipes.ROOT / "examples/registry.yaml").read_text())
    return _write(path, name, files, {"Cmd": ["/registry", "serve", "/config.yml"]})
