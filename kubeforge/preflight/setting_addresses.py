"""Finds the IP addresses of the hosts that the settings name. No I/O.

It walks the whole schema, so a new setting is covered unless it is listed here.
"""

import ipaddress
import re
import urllib.parse
from collections.abc import Iterator, Mapping

import msgspec

from kubeforge.config import schema

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_NOT_HOSTS = re.compile(
    r"""
    addons | proxy_config | scheduler\.config | .*\.kubelet  # free-form values, which may name pods
    | (.*\.)?(labels|taints|tags|node_selector)
    | (.*\.)?(username|password|token|access_key|secret_key|ca|webhook_url)  # never printed
    | api\.extra_sans | dns\.address | http_proxy\.no_proxy  # These often name Services on purpose.
    | gateway\.(trusted_proxies|proxy_protocol_sources|shared_hosts)  # clients, which may be pods
    | metal_load_balancer  # Validation covers the pools.
    """,
    re.VERBOSE,
)
_FLAGS = "component_flags"


def find(settings: schema.ClusterSettings) -> list[tuple[str, Address]]:
    """Return each address with the name of its setting."""
    pairs = [
        (key, address)
        for key, text in _texts(settings, "")
        # Other flags have addresses that the cluster itself provides, such as that of its DNS.
        if (key != _FLAGS or "://" in text) and (address := host_address(text))
    ]
    return list(dict.fromkeys(pairs))


def _texts(value: object, key: str) -> Iterator[tuple[str, str]]:
    if _NOT_HOSTS.fullmatch(key):
        return
    if isinstance(value, str | Address):
        yield key, str(value)
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _texts(getattr(value, name), f"{key}.{name}" if key else name)
    elif isinstance(value, Mapping | tuple | list):
        for item in value.items() if isinstance(value, Mapping) else value:
            yield from _texts(item, key)


def host_address(text: str) -> Address | None:
    """Return the IP address in an address, a `host:port`, an image name or a URL, but not in a CIDR."""
    if re.fullmatch(r"[0-9a-fA-F.:]+/[0-9]+", text):
        return None
    try:
        return ipaddress.ip_address(text)
    except ValueError:
        pass
    try:
        host = urllib.parse.urlsplit(text if "://" in text else f"//{text}").hostname
        return ipaddress.ip_address(host or "")
    except ValueError:
        return None
