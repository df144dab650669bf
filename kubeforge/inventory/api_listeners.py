"""Where the load balancers serve the API. While its address changes, they serve the old and the new one."""

import ipaddress
from typing import Any

from kubeforge.config import api_endpoint
from kubeforge.inventory import model


def haproxy_addresses(inventory: model.Inventory, machine: model.Machine) -> list[tuple[str, int]]:
    """Return the addresses and ports that a load balancer binds. An empty address stands for all."""
    # Next to an API server, HAProxy binds only the virtual IP, so both can use port 6443.
    addresses = [
        (str(api.vip) if api.vip and "control_plane" in machine.groups else "", api.port)
        for api in inventory.api_endpoints
        if api.vip or "load_balancer" in machine.groups
    ]
    if "load_balancer" not in machine.groups:
        for api in inventory.api_endpoints:
            if _may_lead_to_api_server(inventory, api):
                # kube-vip holds its address only while it reaches the API on loopback.
                addresses += [(api.host, api.port), ("127.0.0.1", api.port)]
    return list(dict.fromkeys(addresses))


def _may_lead_to_api_server(inventory: model.Inventory, api: api_endpoint.ApiSettings) -> bool:
    """Return whether an address needs an API server that binds all addresses, as kube-vip's does."""
    try:
        address = str(ipaddress.ip_address(api.host))
    except ValueError:
        return False
    taken = {machine.address for machine in inventory.machines}
    taken |= {str(other.vip) for other in inventory.api_endpoints}
    return not api.vip and api.port == api_endpoint.ApiSettings().port and address not in taken


def api_server_binds_own_address(inventory: model.Inventory, machine: model.Machine) -> bool:
    """Return whether HAProxy may have the API server's port on another address of this machine."""
    migration = inventory.derived.migration
    # A HAProxy that is no longer needed stops only at the end of the rollout.
    had_haproxy = (
        migration is not None
        and migration.kind == api_endpoint.MIGRATION
        and api_endpoint.from_values(migration.other).vip is not None
        and not inventory.machines_in_group("load_balancer")
    )
    return had_haproxy or machine in inventory.load_balancer


def clients_bypass_load_balancers(inventory: model.Inventory) -> bool:
    """Return whether clients outside the cluster connect to the API servers' own port."""
    return not inventory.load_balancer or (
        inventory.derived.is_api_moving and any(api.vip is None for api in inventory.api_endpoints)
    )


def migration_variables(inventory: model.Inventory, machine: model.Machine) -> dict[str, Any]:
    """Return a machine's Ansible variables that exist only while the address changes."""
    if not inventory.derived.migration or inventory.derived.migration.kind != api_endpoint.MIGRATION:
        return {}
    virtual_ips: dict[str, dict[str, Any]] = {}
    for api in inventory.api_endpoints:
        if api.vip:
            entry = {"address": str(api.vip), "port": api.port, "interface": api.vip_interface}
            virtual_ips.setdefault(str(api.vip), entry)
    return {
        "kubeforge_virtual_ips": list(virtual_ips.values()),
        "kubeforge_api_listeners": [
            {"address": address, "port": port} for address, port in haproxy_addresses(inventory, machine)
        ],
        "kubeforge_api_server_binds_own_address": api_server_binds_own_address(inventory, machine),
    }
