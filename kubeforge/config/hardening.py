"""How far a cluster is hardened: what its settings say, and what it began with where they say nothing.

A default that is new is for new clusters. One that exists keeps what it has, until its settings ask for more.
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


def level(settings: schema.ClusterSettings, state: states.ClusterState) -> Level:
    if settings.hardening:
        return settings.hardening
    cluster = identity.read(state)
    return "standard" if cluster is not None and cluster.hardened else "none"


def encryption(settings: schema.ClusterSettings, state: states.ClusterState) -> str:
    """Return the provider that Secrets are encrypted by, or `none`."""
    if settings.encryption_at_rest:
        return settings.encryption_at_rest
    return "none" if level(settings, state) == "none" else "secretbox"


def missing(settings: schema.ClusterSettings, state: states.ClusterState) -> tuple[str, ...]:
    """Return what new clusters have and this one lacks without its settings saying so."""
    if settings.hardening or level(settings, state) != "none":
        return ()
    own = settings.encryption_at_rest and STANDARD[0]
    return tuple(item for item in STANDARD if item != own)
