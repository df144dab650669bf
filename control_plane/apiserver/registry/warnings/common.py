"""Warnings that several kinds share.

Source: kubernetes/kubernetes pkg/api/node/util.go, k8s.io/apimachinery/pkg/util/validation/ip.go.
"""

import ipaddress
from collections.abc import Iterator, Mapping

from control_plane.api import memo, quantity, validation_names
from control_plane.api.meta import Object

_DEPRECATED_LABELS = {
    "beta.kubernetes.io/arch": ("v1.14", "kubernetes.io/arch"),
    "beta.kubernetes.io/os": ("v1.14", "kubernetes.io/os"),
    "failure-domain.beta.kubernetes.io/region": ("v1.17", "topology.kubernetes.io/region"),
    "failure-domain.beta.kubernetes.io/zone": ("v1.17", "topology.kubernetes.io/zone"),
    "beta.kubernetes.io/instance-type": ("v1.17", "node.kubernetes.io/instance-type"),
}
DNS_LABEL_WARNING = (
    "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS "
    "label is recommended: [{}]"
)


def deprecated_label_warnings(key: str, path: str) -> Iterator[str]:
    """Warns about a deprecated node label."""
    deprecation = _DEPRECATED_LABELS.get(key)
    if deprecation is not None:
        yield f'{path}: deprecated since {deprecation[0]}; use "{deprecation[1]}" instead'


def node_selector_warnings(labels: Mapping[str, str] | None, path: str) -> Iterator[str]:
    for key in labels or ():
        yield from deprecated_label_warnings(key, f"{path}[{key}]")


def node_selector_term_warnings(term: Object, path: str, *, values: bool = False) -> Iterator[str]:
    """Warns about a term's deprecated labels and, with ``values``, its invalid label values."""
    for index, expression in enumerate(term.get("matchExpressions") or ()):
        item_path = f"{path}.matchExpressions[{index}]"
        yield from deprecated_label_warnings(expression.get("key") or "", f"{item_path}.key")
        if values:
            for number, value in enumerate(expression.get("values") or ()):
                problems = validation_names.is_label_value(value)
                if problems:
                    yield f"{item_path}.values[{number}]: {value} is invalid, {'; '.join(problems)}"


def name_warnings(obj: Object, text: str = DNS_LABEL_WARNING) -> Iterator[str]:
    """Warns about a name that is used in hostnames but is not a DNS label."""
    problems = validation_names.is_dns1123_label((obj.get("metadata") or {}).get("name") or "")
    if problems:
        yield text.format(" ".join(problems))


def fractional_bytes_warnings(
    amounts: Mapping[str, str] | None, names: tuple[str, ...], path: str
) -> Iterator[str]:
    """Warns about fractional byte quantities."""
    for name in names if amounts else ():
        amount = amounts.get(name) if amounts else None
        if amount is not None and _is_fractional_quantity(str(amount)):
            yield f'{path}[{name}]: fractional byte value "{amount}" is invalid, must be an integer'


@memo.bounded_cache(4096)
def _is_fractional_quantity(amount: str) -> bool:
    return not quantity.is_integer(amount)


def ip_warnings(text: str, path: str) -> Iterator[str]:
    """Warns about non-canonical IP addresses, which other software may parse differently."""
    if validation_names.ordinary_ip_family(text) or (address := validation_names.parse_ip(text)) is None:
        return
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if address.version == 4:
        if str(address) != text:
            yield (f'{path}: non-standard IP address "{text}" is invalid: use "{address}"')
    elif str(address) != text:
        yield f'{path}: IPv6 address "{text}" should be in RFC 5952 canonical format ("{address}")'


def cidr_warnings(text: str, path: str) -> Iterator[str]:
    network = validation_names.parse_cidr(text)
    if network is None:
        return
    host, _, bits = text.partition("/")
    address = validation_names.parse_ip(host)
    if address is None:
        return
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        yield (
            f'{path}: non-standard CIDR value "{text}" is invalid: use '
            f'"{address.ipv4_mapped}/{int(bits) - 96}"'
        )
    elif address != network.network_address:
        single_address = f"{address}/{network.max_prefixlen}"
        choices = f'should be "{network}" or "{single_address}"?'
        yield f'{path}: CIDR value "{text}" is ambiguous in this context ({choices})'
    elif str(network) != text:
        if network.version == 4:
            yield (f'{path}: non-standard CIDR value "{text}" is invalid: use "{network}"')
        else:
            yield f'{path}: IPv6 CIDR value "{text}" should be in RFC 5952 canonical format ("{network}")'
