"""The settings `deny_external_ips` and `allowed_external_ips`.

The admission plugin DenyServiceExternalIPs knows no exceptions. With some, a ValidatingAdmissionPolicy
replaces it.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from control_plane.api.meta import Object, namespace_of

PLUGIN = "DenyServiceExternalIPs"
DENIAL = "Use of external IPs is denied by admission control"
"""The message of the plugin, with which that of the policy starts too."""
NAMESPACE = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")


def used_by(services: Iterable[Object]) -> dict[str, list[str]]:
    """Return the value of `allowed_external_ips` that these Services need."""
    found: dict[str, set[str]] = {}
    for service in services:
        # The API no longer accepts other spellings, so they can only be kept.
        for address in filter(_is_address, service["spec"].get("externalIPs") or ()):
            found.setdefault(namespace_of(service), set()).add(address)
    return {namespace: sorted(found[namespace]) for namespace in sorted(found)}


def problems(allowed: Mapping[str, Sequence[str]], *, is_denied: bool, plugins: str) -> Iterator[str]:
    """Yield the errors in `allowed_external_ips`. `plugins` are those that `component_flags` enables."""
    if allowed and not is_denied:
        yield "requires deny_external_ips: true; set that, or remove this"
    if allowed and PLUGIN in plugins:
        yield f"the admission plugin {PLUGIN} allows no exceptions; remove it from component_flags"
    for namespace, addresses in allowed.items():
        if not NAMESPACE.fullmatch(namespace):
            yield f"{namespace!r} is not the name of a namespace; write {{shop: [192.0.2.80]}}"
        for address in addresses:
            if not _is_address(address):
                yield f"{address!r} is not an IP address; write one such as 192.0.2.80"


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text
