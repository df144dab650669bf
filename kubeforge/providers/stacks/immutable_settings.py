"""Rejects changes to cloud settings that a running cluster depends on, before any update. No I/O."""

import ipaddress
import re
from collections.abc import Iterator

from kubeforge.config import cloud, cloud_layout

_REVERT_HINT = "revert the setting, or create another cluster"


def placement(provider: str, settings: cloud.CloudSettings) -> dict[str, tuple[str, ...]]:
    """Return the range of a new network, or each zone's subnets in an existing one, by setting."""
    existing = settings.existing
    if not existing.network_id:
        return {"cloud.network": (str(settings.network),)}
    zones = range(len(cloud_layout.effective_zones(provider, settings)))
    subnets = {"private": existing.private or existing.public, "public": existing.public or existing.private}
    unused_kind = {"private": "public", "public": "private"}.get(settings.access.mode)
    return {
        f"cloud.existing.{kind}": tuple(names[zone % len(names)] for zone in zones)
        for kind, names in subnets.items()
        if names and kind != unused_kind
    }


def forbidden_changes(
    provider: str, settings: cloud.CloudSettings, before: cloud.CloudOutputs
) -> Iterator[tuple[str, str]]:
    """Yield a message and a hint for each change that would replace shared infrastructure."""
    groups = {machine.group for machine in before.machines}
    inferred_mode = "public" if any(machine.public_address for machine in before.machines) else "private"
    for setting, new_value, previous_value, reason in (
        (
            "cloud.access.mode",
            settings.access.mode,
            before.details.get("access") or ("bastion" if "bastion" in groups else inferred_mode),
            "every machine would be recreated",
        ),
        (
            "cloud.api_load_balancer",
            settings.api_load_balancer,
            "haproxy" if "load_balancer" in groups else "cloud",
            "the API's address would change for the running nodes",
        ),
        ("cloud.project", settings.project, before.details.get("project"), "machines cannot be moved"),
        (
            "cloud.subscription",
            settings.subscription,
            before.details.get("subscription"),
            "machines cannot be moved",
        ),
    ):
        if new_value and previous_value and new_value != previous_value:
            yield f"{setting} cannot change from {previous_value} to {new_value}: {reason}", _REVERT_HINT
    if settings.dns.name != before.details.get("dns_name", ""):
        yield (
            (
                f"cloud.dns.name: the API is at {before.api_host}, and its address cannot change for "
                "the running nodes"
            ),
            (
                "revert cloud.dns; for an additional name, create the record yourself and list it in "
                "api.extra_sans"
            ),
        )
    if settings.existing.network_id != before.details.get("existing_vpc", ""):
        yield "cloud.existing: the network of a running cluster cannot be replaced", _REVERT_HINT
    # In every cloud, a machine's zone starts with its region.
    in_region = re.compile(f"{re.escape(settings.region.lower())}[-a-z]")
    if moved := next(
        (machine for machine in before.machines if machine.zone and not in_region.match(machine.zone)), None
    ):
        yield (
            f"cloud.region cannot change to {settings.region}: {moved.name} is in the zone {moved.zone}, "
            "and machines cannot be moved",
            _REVERT_HINT,
        )
    zones = cloud_layout.effective_zones(provider, settings)
    if zones[: len(before.zones)] != before.zones:
        yield (
            (
                f"the cluster's zones cannot change from {', '.join(before.zones)} to "
                f"{', '.join(zones)}, because subnets in use cannot be replaced"
            ),
            "revert cloud.region and cloud.zones; you can append zones after the existing ones",
        )
    outliers = [
        machine
        for machine in before.machines
        if ipaddress.ip_address(machine.address) not in settings.network
    ]
    # KubeForge does not manage an existing network's range.
    if outliers and not settings.existing.network_id:
        yield (
            (
                f"{outliers[0].name} has the address {outliers[0].address}, outside cloud.network "
                f"{settings.network}, and a network in use cannot be replaced"
            ),
            "revert cloud.network, or create another cluster",
        )
    for setting, values in placement(provider, settings).items():
        previous = before.placement.get(setting, ())
        if values[: len(previous)] != previous:
            old, new = (", ".join(dict.fromkeys(names)) for names in (previous, values))
            yield f"{setting} cannot change from {old} to {new}: machines would be recreated", _REVERT_HINT
