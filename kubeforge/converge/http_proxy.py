"""The proxy variables of a machine; pure."""

import contextlib
import ipaddress
import re
from typing import Any
from urllib.parse import urlsplit

from kubeforge.converge import pod_networks
from kubeforge.inventory import clouds, model

_HOST = re.compile(r"\w[\w.-]*", re.ASCII)


def no_proxy(inventory: model.Inventory, machine: model.Machine) -> list[str]:
    """Return what the machine reaches directly. CNI plugins inherit this from containerd, and call the API.

    Other workers are left out, so that adding one does not restart containerd on all nodes.
    """
    settings = inventory.settings
    is_cloud = clouds.is_cloud_provider(settings)
    machines = () if is_cloud else (*inventory.control_plane, *inventory.load_balancer)
    entries = [
        *("localhost", "127.0.0.1", "::1", ".svc", f".{settings.cluster_domain}"),
        *pod_networks.pod_cidrs(inventory),
        *str(settings.service_cidr).split(","),
        *(str(network) for cidr in inventory.service_cidrs for network in cidr.all_networks),
        *(inventory.api_host, str(settings.api.vip or ""), str(settings.cloud.network) if is_cloud else ""),
        *(text for host in (machine, *machines) for text in (host.name, host.address, host.second)),
        *settings.http_proxy.no_proxy,
    ]
    return list(dict.fromkeys(filter(None, entries)))


def proxy_for(inventory: model.Inventory, scheme: str, authority: str) -> str:
    """Return the proxy through which the control plane reaches `host[:port]`, or nothing."""
    proxy = inventory.settings.http_proxy.urls_by_scheme().get(scheme, "")
    if not (proxy and inventory.control_plane):
        return proxy
    host, authority = urlsplit(f"//{authority}").hostname or "", authority.lower()
    for entry in no_proxy(inventory, inventory.control_plane[0]):
        domain = entry.lower().removeprefix("*").removeprefix(".")
        if any(f".{name}".endswith(f".{domain}") for name in (host, authority)):
            return ""
        with contextlib.suppress(ValueError):  # One of them is a name.
            if ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False):
                return ""
    return proxy


def proxy_variables(inventory: model.Inventory, machine: model.Machine) -> dict[str, Any]:
    """Return containerd's environment and apt's options, or nothing without a proxy."""
    urls = inventory.settings.http_proxy.urls_by_scheme()
    if not urls:
        return {}
    direct_hosts = no_proxy(inventory, machine)
    environment = {f"{scheme.upper()}_PROXY": url for scheme, url in urls.items()}
    apt = {f"Acquire::{scheme}::Proxy": url for scheme, url in urls.items()}
    # apt's configuration has exceptions only for single hosts.
    apt |= {
        f"Acquire::{scheme}::Proxy::{host}": "DIRECT"
        for scheme in urls
        for host in filter(_HOST.fullmatch, direct_hosts)
    }
    return {
        "kubeforge_proxy_environment": environment | {"NO_PROXY": ",".join(direct_hosts)},
        "kubeforge_apt_proxy": apt,
    }
