"""The rules that connect to a host name that a tenant has chosen; pure."""

from collections.abc import Iterator

from control_plane.lib.gateway.nginx import subrequests

#: HAProxy is on the node's network. Tenants must not reach its loopback services or a cloud's metadata.
_NODE_LOCAL_RANGES = (
    "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 168.63.129.16 ::/127 fe80::/10 fd00:ec2::/32 fd20:ce::254"
)


def destination_rules(host: str, port: int) -> Iterator[str]:
    """Set the destination for a server with the address 0.0.0.0. ``host`` is a valid name or IPv4 address."""
    if host.replace(".", "").isdecimal():
        yield f"http-request set-var(txn.ip) str({host}),ipmask(32)"
    else:
        yield f"{subrequests.RESOLVE}(txn.ip,{subrequests.RESOLVERS},ipv4) str({host})"
    yield "http-request return status 502 if !{ var(txn.ip) -m found }"
    yield f"http-request return status 502 if {{ var(txn.ip) -m ip {_NODE_LOCAL_RANGES} }}"
    yield "http-request set-dst var(txn.ip)"
    yield f"http-request set-dst-port int({port})"
