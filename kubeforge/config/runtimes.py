"""The settings `runtimes` (handlers besides runc) and `container_runtime` (an external runtime)."""

import re
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any

import msgspec

from control_plane.api import quantity

WASM = ("wasmedge", "wasmtime")
"""Both are crun with WasmEdge. Manifests that were written for k3s name either."""
WASM_PACKAGES = ("crun", "libwasmedge0")
PACKAGED = {"crun": ("crun", "/usr/bin/crun"), **dict.fromkeys(WASM, ("crun", "/usr/bin/crun-wasm"))}
"""The package and binary path of runtimes that distributions provide, by name."""
NVIDIA = "nvidia"
NVIDIA_PATHS = ("/usr/local/bin/nvidia-container-runtime", "/usr/bin/nvidia-container-runtime")
_NAME = re.compile(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
_SHIM = re.compile(r"^containerd-shim-([a-z0-9]+)-(v[0-9]+)$")
_DEFAULT = "runc"
CONTAINERD = "unix:///run/containerd/containerd.sock"
"""An external runtime at this endpoint still gets the test image."""
Problems = Iterator[tuple[tuple[str, ...], str]]


class RuntimeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """An additional runtime handler, exposed as a RuntimeClass of the same name."""

    path: str = ""
    """The path of a runc-compatible program or a shim (`containerd-shim-...`). Omit it for `crun`, and for
    [`wasmtime` and `wasmedge`](nodes.md#webassembly), which are installed automatically."""
    config: str = ""
    """The shim's configuration file."""
    annotations: tuple[str, ...] = ()
    """Patterns of pod annotations that are passed to the runtime: `[io.katacontainers.*]`."""
    overhead: dict[str, str] = {}
    """The pod overhead: `{cpu: 250m, memory: 120Mi}`."""
    node_selector: dict[str, str] = {}
    """The labels of the nodes that have this runtime. Defaults to all nodes."""

    @property
    def canonical_overhead(self) -> dict[str, str]:
        """The overhead in the API's canonical form, so that `plan` sees no difference."""
        return {resource: quantity.canonicalize(amount) for resource, amount in self.overhead.items()}


class ContainerRuntimeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The container runtime: containerd, or an existing one that is reached at the CRI socket `endpoint`."""

    endpoint: str = ""
    """The CRI socket of [an existing runtime](nodes.md#cri-o). If it is empty, KubeForge installs
    containerd."""
    detect_nvidia: bool = False
    """Adds [the RuntimeClass `nvidia`](nodes.md#the-runtimeclass-nvidia) if a node has NVIDIA's runtime. Its
    pods can use all GPUs of their node, and GPUs work without it."""


def containerd_runtimes(runtimes: Mapping[str, RuntimeSettings]) -> list[dict[str, Any]]:
    """Return the variable `containerd_runtimes`."""
    entries = []
    for name, runtime in runtimes.items():
        path = runtime.path or PACKAGED[name][1]
        shim = _SHIM.match(PurePosixPath(path).name)
        handler: dict[str, Any] = {"name": name, "path": path, "annotations": list(runtime.annotations)}
        if shim is not None:
            # gVisor's shim expects this value, and others ignore it.
            handler |= {"shim": f"io.containerd.{shim[1]}.{shim[2]}", "config": runtime.config}
        entries.append(handler)
    return entries


def runtime_packages(runtimes: Mapping[str, RuntimeSettings]) -> list[str]:
    """Return the packages for all nodes. Only some systems have `WASM_PACKAGES`."""
    return [PACKAGED[name][0] for name, runtime in runtimes.items() if not runtime.path and name not in WASM]


def packaged_wasm(runtimes: Mapping[str, RuntimeSettings]) -> list[str]:
    """Return the names of the Wasm runtimes that `up` installs."""
    return [name for name, runtime in runtimes.items() if name in WASM and not runtime.path]


def validate_settings(runtimes: Mapping[str, RuntimeSettings]) -> Problems:
    """Yield each error with its keys below `runtimes`."""
    for name, runtime in runtimes.items():
        if not _NAME.match(name) or len(name) > 63:
            yield (name,), f"{name!r} is not a valid name; use lowercase letters, digits and '-'"
        elif name == _DEFAULT:
            yield (name,), "runc is already the default runtime; remove it"
        elif not runtime.path and name not in PACKAGED:
            yield (
                (name, "path"),
                (
                    f"set the runtime's path on the machines; only {', '.join(PACKAGED)} are installed "
                    "automatically"
                ),
            )
        if runtime.path and not re.match(r"^/[^\s\"\\]+$", runtime.path):
            yield (name, "path"), f"{runtime.path!r} is not an absolute path"
        if runtime.config and not _SHIM.match(PurePosixPath(runtime.path).name):
            yield (
                (name, "config"),
                "only shims (containerd-shim-...) have a configuration file; remove this setting",
            )
        for resource, amount in runtime.overhead.items():
            try:
                is_valid = quantity.parse(amount) >= 0
            except ValueError:
                is_valid = False
            if not is_valid:
                yield (
                    (name, "overhead", resource),
                    f"{amount!r} is not a quantity; write it like 250m or 120Mi",
                )


def validate_external_runtime(
    settings: ContainerRuntimeSettings, *, images: bool, containerd: str
) -> Problems:
    """Yield the errors of an external runtime's settings.

    `images` is whether custom images are set. `containerd` names a setting that requires containerd, if any.
    """
    if not settings.endpoint:
        return
    if not re.match(r"^unix:///[^\s]+$", settings.endpoint):
        yield (
            ("endpoint",),
            f"{settings.endpoint!r} is not a socket address; write it like unix:///run/crio/crio.sock",
        )
    if containerd:
        yield (
            ("endpoint",),
            (
                f"{containerd} applies only to the containerd that KubeForge installs; remove one of "
                "the two settings"
            ),
        )
    if not images and settings.endpoint != CONTAINERD:
        yield (
            ("endpoint",),
            ("an external runtime gets no images from KubeForge; set images.test to an image with a shell"),
        )
