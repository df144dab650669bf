"""Determines a cluster's hardening level, and how its Secrets are encrypted."""

from typing import Final, Literal

from kubeforge.config import schema
from kubeforge.state import local as states

Level = Literal["none", "standard", "baseline", "restricted"]
DEFAULT: Final = "standard"


def effective_hardening_level(settings: schema.ClusterSettings, state: states.ClusterState) -> Level:
    """An open adoption can be undone, and the previous components could not read encrypted Secrets."""
    return settings.hardening or ("none" if state.adoption_file.exists() else DEFAULT)


def encryption_provider(settings: schema.ClusterSettings, state: states.ClusterState) -> str:
    """Return the provider that Secrets are encrypted by, or `none`."""
    if settings.encryption_at_rest:
        return settings.encryption_at_rest
    return "none" if effective_hardening_level(settings, state) == "none" else "secretbox"
