"""Starts stopped Azure machines from the Pulumi program, because the provider does not."""

import asyncio
import json
import urllib.error
import urllib.request
from collections.abc import Iterable
from typing import Any

import pulumi
import pulumi_azure_native as azure

from control_plane.lib.tls import trust as tls_trust

MANAGER = "https://management.azure.com"
_API_VERSION = "2024-07-01"
_STOPPED_STATES = ("PowerState/deallocated", "PowerState/stopped")
_TIMEOUT_SECONDS = 60.0
"""The timeout of one Resource Manager request."""
PAUSE = 2.0
"""Seconds between polls of a start operation."""


def start_stopped_vms(
    group: azure.resources.ResourceGroup, machines: Iterable[azure.compute.VirtualMachine]
) -> list[pulumi.Output[str]]:
    """Return the machines' IDs once they run. This fails if Azure has no capacity for one."""
    token = azure.authorization.get_client_token_output().token
    start_results: list[pulumi.Output[str]] = []
    for machine in machines:
        vm = azure.compute.get_virtual_machine_output(
            resource_group_name=group.name, vm_name=machine.name, expand="instanceView"
        )
        inputs = pulumi.Output.all(machine.id, vm.apply(_is_stopped), token)
        start_results.append(inputs.apply(lambda values: _start_if_stopped(*values)))
    return start_results


def _is_stopped(machine: azure.compute.GetVirtualMachineResult) -> bool:
    return any(status.code in _STOPPED_STATES for status in machine.instance_view.statuses or ())


async def _start_if_stopped(identity: str, is_stopped: bool, token: str) -> str:
    """Start a machine if it is stopped, and wait for the operation.

    Source: azure-mgmt-compute's `virtual_machines.begin_start`.
    """
    if not is_stopped:
        return identity
    path = f"{MANAGER}{identity}/start?api-version={_API_VERSION}"
    _, operation = await asyncio.to_thread(send_arm_request, "POST", path, token)
    while operation:
        state, _ = await asyncio.to_thread(send_arm_request, "GET", operation, token)
        if problem := state.get("error"):
            raise RuntimeError(f"{problem['code']}: {problem['message']}")
        if state["status"] == "Succeeded":
            break
        await asyncio.sleep(PAUSE)
    return identity


def send_arm_request(verb: str, url: str, token: str) -> tuple[Any, str]:
    """Return the response and the URL of its operation. Raises: RuntimeError with Azure's message."""
    request = urllib.request.Request(url, method=verb, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(
            request, timeout=_TIMEOUT_SECONDS, context=tls_trust.client_context()
        ) as response:
            return json.loads(response.read() or b"{}"), response.headers.get("Azure-AsyncOperation", "")
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"HTTP {error.code}: {error.read().decode(errors='replace')}") from error
