"""Carries container images between files, this computer's podman or docker, and the nodes' containerd."""
