"""Checks component versions against Kubernetes' version skew policy. No I/O.

Source: https://kubernetes.io/releases/version-skew-policy/
"""

from collections.abc import Iterator

from kubeforge.config import software, upstream

FIRST_RELEASES = {37: "0.1.0"}
"""The first KubeForge release whose own components have each Kubernetes minor version."""


def minor_version_of_release(release: str) -> int:
    """Return the Kubernetes minor version of our components in a release such as `0.4.0+1a2b3c`."""
    number = software.parse_version(release)
    return max(
        (minor for minor, first in FIRST_RELEASES.items() if software.parse_version(first) <= number),
        default=min(FIRST_RELEASES),
    )


def skipped_version_problem(what: str, old: int, new: int) -> str:
    """Return why `what` cannot go from the minor version `old` to `new` in one run, or ""."""
    if abs(new - old) <= 1:
        return ""
    return (
        f"{what} cannot go from Kubernetes 1.{old} to 1.{new}, because the version skew policy does not "
        f"allow skipping a minor version; go to 1.{old + (1 if new > old else -1)} first"
    )


def apiserver_skew_risks(oldest: int, newest: int) -> Iterator[str]:
    """Yield the risk of running API servers of these minor versions on the same data."""
    if newest - oldest > 1:
        yield (
            f"API servers 1.{oldest} and 1.{newest} will use the same data, and Kubernetes supports a "
            f"difference of only one minor version. A 1.{oldest} server drops fields that it does not know "
            "when it updates an object, and responds with 404 for newer resources. While both run, clients "
            f"see either one. Do not use features newer than 1.{oldest} meanwhile."
        )


def client_skew_risks(name: str, minors: set[int], servers: set[int]) -> Iterator[str]:
    """Yield the risks of running a component of these minor versions against those API servers."""
    max_skew = 1 if name in upstream.CONTROL_PLANE else 3
    for minor in sorted(minors):
        if minor > min(servers):
            yield (
                f"{name} 1.{minor} would be newer than the API server 1.{min(servers)}, which the version "
                "skew policy does not allow. It may ask for resources that this server lacks."
            )
        elif max(servers) - minor > max_skew:
            yield (
                f"{name} 1.{minor} would be {max(servers) - minor} minor versions older than the API server "
                f"1.{max(servers)}, and the version skew policy allows {max_skew}. It ignores newer fields."
            )
