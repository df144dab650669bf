"""Static hosts and stub domains, which take precedence over the upstream servers; pure.

Source: CoreDNS's plugins `hosts` (with `fallthrough`) and `forward`.
"""

import ipaddress
import struct
from collections.abc import Iterable

import dns.name
import dns.rcode
from dns.rdatatype import AAAA, PTR, A

from control_plane.api import name_servers
from control_plane.services.cluster_dns.query_transport import Reply

_TTL = 30
_WILDCARD = b"\x01*"
#: A compression pointer to the name in the question.
_QUESTION_NAME = 0xC00C


class Overrides:
    """Stub domains and static hosts, parsed from `domain=server` and `name=address` pairs.

    Raises: ValueError for a malformed pair.
    """

    def __init__(self, stub_domains: Iterable[str] = (), hosts: Iterable[str] = ()) -> None:
        self._stub_servers_by_domain: dict[bytes, list[str]] = {}
        self._static_host_records: dict[bytes, dict[int, list[bytes]]] = {}
        for pair in stub_domains:
            domain, _, server = pair.partition("=")
            name_servers.parse_server(server)
            self._stub_servers_by_domain.setdefault(_encode_domain(domain), []).append(server)
        for pair in hosts:
            host, _, text = pair.partition("=")
            address = ipaddress.ip_address(name_servers.parse_address(text))
            self._add_record(host, A if address.version == 4 else AAAA, address.packed)
            if not host.startswith("*."):
                self._add_record(address.reverse_pointer, PTR, _encode_domain(host))
        self._has_wildcards = any(name.startswith(_WILDCARD) for name in self._static_host_records)

    def _add_record(self, name: str, record_type: int, data: bytes) -> None:
        record = struct.pack("!HHHIH", _QUESTION_NAME, record_type, 1, _TTL, len(data)) + data
        key = dns.name.from_text(name_servers.parse_host(name)).to_digestable()
        self._static_host_records.setdefault(key, {}).setdefault(record_type, []).append(record)

    def stub_domain_servers(self, question: bytes) -> list[str]:
        """Return the servers of the longest stub domain that contains an encoded question's name."""
        name = question[:-4].lower() if self._stub_servers_by_domain else b""
        while name and name not in self._stub_servers_by_domain:
            name = name[1 + name[0] :]
        return self._stub_servers_by_domain.get(name, [])

    def static_host_reply(self, question: bytes) -> Reply | None:
        """Return the reply for a static host. It is empty for other record types, which are not forwarded."""
        name = question[:-4].lower()
        by_type = self._static_host_records.get(name)
        while by_type is None and self._has_wildcards and name:
            name = name[1 + name[0] :]
            by_type = self._static_host_records.get(_WILDCARD + name)
        if by_type is None:
            return None
        records = tuple(by_type.get(int.from_bytes(question[-4:-2]), ()))
        return Reply(
            dns.rcode.NOERROR, len(records), ttl=_TTL, addresses=records, size=sum(map(len, records))
        )


def _encode_domain(domain: str) -> bytes:
    return dns.name.from_text(name_servers.parse_domain(domain)).to_digestable()
