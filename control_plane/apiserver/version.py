"""The version that the API server reports.

Source: k8s.io/apimachinery/pkg/version/types.go.
"""

import platform
from functools import cache

from control_plane import GIT_VERSION
from control_plane.api.meta import Object

_MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}


@cache
def version_info() -> Object:
    """Returns the ``/version`` document, with the Python runtime in ``goVersion``."""
    machine = platform.machine()
    return {
        "major": "1",
        "minor": "37",
        "emulationMajor": "1",
        "emulationMinor": "37",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "36",
        "gitVersion": GIT_VERSION,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": f"python{platform.python_version()}",
        "compiler": platform.python_implementation().lower(),
        "platform": f"linux/{_MACHINES.get(machine, machine)}",
    }
