"""Decides whether a pod needs credentials to use an image that is already on the node.

Source: kubernetes pkg/kubelet/images/pullmanager/image_pull_policies.go.
"""

from collections.abc import Callable, Sequence

from control_plane.component_base.kubelet_configuration import PullPolicy
from control_plane.node.kubelet.runtime import registry_credentials

type Verify = Callable[[str, bool], bool]
"""Takes an image and whether the kubelet pulled it. Returns whether credentials must be verified."""


def build_verifier(policy: PullPolicy, allowed: Sequence[str]) -> Verify:
    """Builds a policy's check. ``allowed`` holds untagged images and prefixes like
    ``registry.example/team/*``, which match an image as the pod spells it or by its full name.
    """
    directories = tuple(pattern.removesuffix("*") for pattern in allowed if pattern.endswith("/*"))

    def needs_verification(image: str, was_pulled: bool) -> bool:
        if policy == "NeverVerifyAllowlistedImages":
            names = registry_credentials.untagged_name(image), registry_credentials.image_repository(image)
            return not any(name in allowed or name.startswith(directories) for name in names)
        return policy == "AlwaysVerify" or (policy == "NeverVerifyPreloadedImages" and was_pulled)

    return needs_verification


def allowlist_entry_error(pattern: str) -> str:
    """Returns why an allowlist entry is invalid, or an empty string."""
    if pattern != pattern.strip():
        return "leading and trailing spaces are not allowed"
    if "*" in pattern.removesuffix("/*"):
        return "only patterns ending with '/*' are allowed"
    if pattern.endswith("/*"):
        return "" if len(pattern) > 2 else "at least the registry's host is required"
    if not pattern or pattern.endswith("/") or registry_credentials.untagged_name(pattern) != pattern:
        return "expected an image name without tag and digest, such as docker.io/library/busybox"
    return ""
