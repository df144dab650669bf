"""Idle workloads that several conformance tests create."""

from typing import Any

from tests.conformance.api import Object
from tests.e2e.cluster import container

IDLE = {"terminationGracePeriodSeconds": 0, "containers": [container("sleep", "infinity")]}


def replication_controller(name: str, **spec: Any) -> Object:
    """A ReplicationController whose pods carry the label app=name."""
    template = {"metadata": {"labels": {"app": name}}, "spec": IDLE}
    return {
        "apiVersion": "v1",
        "kind": "ReplicationController",
        "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "template": template, **spec},
    }


def job(name: str, *command: str, **spec: Any) -> Object:
    """A Job of pods that run a command once."""
    template = {**IDLE, "containers": [container(*command)], "restartPolicy": "Never"}
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name},
        "spec": {"template": {"spec": template}, **spec},
    }
