"""Checks the VM sizes and vCPU quotas before anything is created. Runs in the engine's program.

Source: azure-mgmt-compute's `usage.list` and `resource_skus.list`.
"""

import http.client
import urllib.parse
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi.azure import power

#: The quota of all regular machines in a region, and that of spot machines, which count against no other.
_REGIONAL_QUOTA, _SPOT_QUOTA = "cores", "lowPriorityCores"
_SIZE_SETTINGS = {
    "bastion": "cloud.bastion_size",
    "control_plane": "cloud.control_plane.size",
    "load_balancer": "cloud.haproxy_size",
}


class Size(NamedTuple):
    """A machine size's quota family and number of vCPUs.

    `zones` are those that offer it, and `restricted_zones` those in which this subscription may not use it.
    """

    family: str
    cpus: int
    zones: frozenset[str] = frozenset()
    restricted_zones: frozenset[str] = frozenset()


def check(
    subscription: str,
    region: str,
    machines: Sequence[cloud_layout.PlannedMachine],
    zones: Sequence[str] = ("1", "2", "3"),
    existing: Sequence[cloud.CloudMachine] = (),
) -> None:
    """Raise ValueError if a new machine's size is unavailable, or these machines alone exceed a quota."""
    token = azure.authorization.get_client_token().token
    compute = f"{power.MANAGER}/subscriptions/{subscription}/providers/Microsoft.Compute"
    location = urllib.parse.quote(region, safe="")
    sizes: dict[str, Size] = {}
    limits: dict[str, int] = {}
    try:
        skus = _list_paginated(
            f"{compute}/skus?api-version=2021-07-01&$filter=location%20eq%20'{location}'", token
        )
        sizes = {
            sku["name"].lower(): parse_size(sku) for sku in skus if sku["resourceType"] == "virtualMachines"
        }
        usages = _list_paginated(f"{compute}/locations/{location}/usages?api-version=2024-07-01", token)
        limits = {usage["name"]["value"].lower(): int(usage["limit"]) for usage in usages}
    except (RuntimeError, OSError, http.client.HTTPException, KeyError, ValueError) as error:
        # Not every user may read these. Azure still enforces them when it creates the machines.
        pulumi.log.info(f"cannot read the VM sizes and vCPU quotas: {error}")
    # Azure also restricts sizes later, which does not affect the machines that already have them.
    unchanged = {(machine.name, machine.size.lower()) for machine in existing}
    new_machines = [machine for machine in machines if (machine.name, machine.size.lower()) not in unchanged]
    if sizes and (problems := describe_unavailable_sizes(new_machines, sizes, zones)):
        raise ValueError(f"a VM size is unavailable in {region}: {'; '.join(problems)}.")
    if problems := describe_exceeded_quotas(machines, sizes, limits):
        raise ValueError(f"the Azure vCPU quota in {region} is too low: {'; '.join(problems)}")


def parse_size(sku: Mapping[str, Any]) -> Size:
    """Convert an entry of one region's list of SKUs."""
    capabilities = {capability["name"]: capability["value"] for capability in sku.get("capabilities") or ()}
    zones = frozenset(zone for info in sku.get("locationInfo") or () for zone in info.get("zones") or ())
    restricted_zones: set[str] = set()
    for restriction in sku.get("restrictions") or ():
        listed_zones = (restriction.get("restrictionInfo") or {}).get("zones") or ()
        restricted_zones.update(zones if restriction["type"] == "Location" else listed_zones)
    return Size(sku.get("family", ""), int(capabilities.get("vCPUs", 0)), zones, frozenset(restricted_zones))


def describe_unavailable_sizes(
    machines: Sequence[cloud_layout.PlannedMachine], sizes: Mapping[str, Size], zones: Sequence[str]
) -> list[str]:
    """Describe each size that a machine cannot have in its zone, with the setting that selects it."""
    problems = []
    for machine in machines:
        size, zone = sizes.get(machine.size.lower()), zones[machine.zone]
        subject = f"{machine.size} ({_SIZE_SETTINGS.get(machine.group) or f'size of pool {machine.pool}'})"
        if size is None:
            problems.append(f"{subject} is not offered there")
        elif zone not in (usable_zones := size.zones - size.restricted_zones):
            reason = "NotAvailableForSubscription" if zone in size.restricted_zones else "not offered"
            others = f"only in {', '.join(sorted(usable_zones))}" if usable_zones else "in no zone"
            problems.append(f"{subject} is {reason} in zone {zone}, and can be used {others}")
    return list(dict.fromkeys(problems))


def describe_exceeded_quotas(
    machines: Sequence[cloud_layout.PlannedMachine], sizes: Mapping[str, Size], limits: Mapping[str, int]
) -> list[str]:
    """Describe each quota that the machines exceed. Keys are in lower case; unknown ones are not checked."""
    vcpus_by_quota: Counter[str] = Counter()
    for machine in machines:
        if size := sizes.get(machine.size.lower()):
            for quota in (_SPOT_QUOTA,) if machine.spot else (_REGIONAL_QUOTA, size.family):
                vcpus_by_quota[quota] += size.cpus
    return [
        f"the machines need {cpus} vCPUs, but the subscription allows {limit} (quota {quota})"
        for quota, cpus in vcpus_by_quota.items()
        if cpus > (limit := limits.get(quota.lower(), cpus))
    ]


def _list_paginated(url: str, token: str) -> Iterator[Any]:
    while url:
        page, _ = power.send_arm_request("GET", url, token)
        yield from page["value"]
        url = page.get("nextLink") or ""
