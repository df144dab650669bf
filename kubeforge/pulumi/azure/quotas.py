"""Checks the subscription's vCPU quotas before anything is created. Runs as part of the engine's program.

Source: azure-mgmt-compute's `usage.list` and `resource_skus.list`.
"""

from __future__ import annotations

import http.client
import urllib.parse
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud_layout
from kubeforge.pulumi.azure import power

#: The quota of all regular machines in a region, and that of spot machines, which count against no other.
_REGIONAL_QUOTA, _SPOT_QUOTA = "cores", "lowPriorityCores"


class Size(NamedTuple):
    """A machine size's quota family and number of vCPUs."""

    family: str
    cpus: int


def check(subscription: str, region: str, machines: Sequence[cloud_layout.PlannedMachine]) -> None:
    """Raise ValueError if these machines alone exceed a quota in the region."""
    token = azure.authorization.get_client_token().token
    compute = f"{power.MANAGER}/subscriptions/{subscription}/providers/Microsoft.Compute"
    location = urllib.parse.quote(region, safe="")
    try:
        usages = _list_paginated(f"{compute}/locations/{location}/usages?api-version=2024-07-01", token)
        limits = {usage["name"]["value"].lower(): int(usage["limit"]) for usage in usages}
        skus = _list_paginated(
            f"{compute}/skus?api-version=2021-07-01&$filter=location%20eq%20'{location}'", token
        )
        sizes = {
            sku["name"].lower(): Size(sku.get("family", ""), int(capability["value"]))
            for sku in skus
            if sku["resourceType"] == "virtualMachines"
            for capability in sku.get("capabilities") or ()
            if capability["name"] == "vCPUs"
        }
    except (RuntimeError, OSError, http.client.HTTPException, KeyError, ValueError) as error:
        # Not every user may read quotas. Azure still enforces them when it creates the machines.
        pulumi.log.info(f"cannot read the vCPU quotas: {error}")
        return
    if problems := describe_exceeded_quotas(machines, sizes, limits):
        raise ValueError(f"the Azure vCPU quota in {region} is too low: {'; '.join(problems)}")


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
