"""Orders the versions of an API group. Discovery reports the first as the preferred version.

Source: k8s.io/apimachinery/pkg/version/helpers.go (CompareKubeAwareVersionStrings).
"""

import re

_VERSION = re.compile(r"v([1-9][0-9]*)(?:(alpha|beta)([1-9][0-9]*))?")
_STABILITY = {"": 2, "beta": 1, "alpha": 0}


def version_priority(version: str) -> tuple[int, int, int, str]:
    """Returns the sort key for Kubernetes version order: v2, v1, v1beta2, v1alpha1, foo."""
    match = _VERSION.fullmatch(version)
    if match is None:
        return (1, 0, 0, version)
    major, stability, minor = int(match[1]), _STABILITY[match[2] or ""], int(match[3] or 0)
    return (0, -stability, -(major << 32) - minor, version)
