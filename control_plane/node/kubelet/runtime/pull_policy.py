"""Whose login counts for images that are on the node already. Pure.

Source: kubernetes pkg/kubelet/images/pullmanager/image_pull_policies.go.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from control_plane.component_base.kubelet_configuration import PullPolicy
from control_plane.node.kubelet.runtime import keyring

Verify = Callable[[str, bool], bool]
"""(image, pulled by the kubelet): whether a pod must show a login for it."""


def verifier(policy: PullPolicy, allowed: Sequence[str]) -> Verify:
    """``allowed``: images without tags, and folders of them (``registry.example/team/*``)."""
    folders = tuple(pattern.removesuffix("*") for pattern in allowed if pattern.endswith("/*"))

    def verify(image: str, pulled: bool) -> bool:
        if policy == "NeverVerifyAllowlistedImages":
            name = keyring.repository(image)
            return name not in allowed and not name.startswith(folders)
        return policy == "AlwaysVerify" or (policy == "NeverVerifyPreloadedImages" and pulled)

    return verify


def problem(pattern: str) -> str:
    """What is wrong with an entry of ``allowed``; empty for nothing."""
    if pattern != pattern.strip():
        return "leading and trailing spaces are not allowed"
    if "*" in pattern.removesuffix("/*"):
        return "only patterns ending with '/*' are allowed"
    if pattern.endswith("/*"):
        return "" if len(pattern) > 2 else "at least the registry's host is required"
    if not pattern or pattern.endswith("/") or keyring.repository(pattern) != pattern:
        return "expected an image's full name without tag and digest, such as docker.io/library/busybox"
    return ""
