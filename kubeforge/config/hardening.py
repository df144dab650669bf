"""Determines a cluster's hardening level: the configured one, or the one it was created with.

New defaults apply only to new clusters. An existing cluster keeps its level until its settings change it.
"""

from __future__ import annotations

from typing import Literal

from kubeforge.config import schema
from kubeforge.state import identity
from kubeforge.state import local as states

Level = Literal["none", "standard", "baseline", "restricted"]
STANDARD = (
    "encryption of Secrets",
    "audit log",
    "RuntimeDefault seccomp",
    "a PID limit for each pod",
    "GCM ciphers only",
    "profiling off",
    "no cloud metadata access for pods",
)
"""What `standard` and the levels above it switch on."""


def effective_hardening_level(settings: schema.ClusterSettings, state: states.ClusterState) -> Level:
    if settings.hardening:
        return settings.hardening
    cluster = identity.read(state)
    return "standard" if cluster is not None and cluster.hardened else "none"


def encryption_provider(settings: schema.ClusterSettings, state: states.ClusterState) -> str:
    """Return the provider that Secrets are encrypted by, or `none`."""
    if settings.encryption_at_rest:
        return settings.encryption_at_rest
    return "none" if effective_hardening_level(settings, state) == "none" else "secretbox"


def missing_protections(settings: schema.ClusterSettings, state: states.ClusterState) -> tuple[str, ...]:
    """Return the default protections that this older cluster lacks without having opted out."""
    if settings.hardening or effective_hardening_level(settings, state) != "none":
        return ()
    encryption_protection = settings.encryption_at_rest and STANDARD[0]
    return tuple(item for item in STANDARD if item != encryption_protection)
