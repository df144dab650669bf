"""Transfers container images between archives, the local podman or Docker, and the nodes."""
