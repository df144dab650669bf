"""Detects that the state directory and Pulumi's state do not describe the same cluster. No I/O.

The engine would otherwise create a second cluster, replace every machine, or report that nothing is left.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.providers import interface


class Expectation(msgspec.Struct, frozen=True, kw_only=True):
    """What the state directory knows. `new_ssh_key` is its public key, until an `up` has succeeded there."""

    has_machines: bool = False
    new_ssh_key: str = ""


def missing_state_error(backend: str, directory: Path) -> interface.ProvisionError:
    return interface.ProvisionError(
        f"the cluster has machines, but Pulumi's state in {backend or directory} has no record of them",
        hint=(
            f"revert cloud.backend if you changed it, or copy {directory} from the computer that last ran "
            f"kubeforge up; if the cloud resources no longer exist, delete {directory.parent}"
        ),
    )


def check(expected: Expectation, deployment: Mapping[str, Any], backend: str, directory: Path) -> None:
    """Compare the state directory with a stack's exported state.

    Raises: interface.ProvisionError.
    """
    resources = deployment.get("resources") or ()
    if expected.has_machines and not resources:
        raise missing_state_error(backend, directory)
    is_complete = any(item["type"] == "pulumi:pulumi:Stack" and item.get("outputs") for item in resources)
    if backend and is_complete and expected.new_ssh_key not in json.dumps(resources):
        raise interface.ProvisionError(
            f"the stack in {backend} was created from another state directory, which has the cluster's keys",
            hint=f"replace {directory.parent} with a copy of that one, or give this cluster another name",
        )
