"""Gives API servers that run from a checkout the protobuf encoder that installed ones have."""

import functools
import platform
from pathlib import Path

from control_plane.api import protobuf_native
from kubeforge import resources
from kubeforge.software.bundle import cache, native_encoder

_ROOT = resources.PACKAGE.parent


@functools.cache
def library_path(checkout: Path = _ROOT) -> Path:
    """Builds the library as the installer does, unless it is cached."""
    source = checkout / native_encoder.SOURCE.relative_to(_ROOT)
    return native_encoder.cached_library(platform.machine(), cache.Cache(cache.default_root()), source)


def environment(checkout: Path = _ROOT) -> dict[str, str]:
    """The variables for an API server. An old checkout has no native encoder, and needs none."""
    if not (checkout / native_encoder.SOURCE.relative_to(_ROOT)).exists():
        return {}
    return {protobuf_native.LIBRARY_VARIABLE: str(library_path(checkout))}
