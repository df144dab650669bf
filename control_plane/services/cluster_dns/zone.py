"""The cluster's DNS zone: answers computed from Services and EndpointSlices. Pure; no packets here.

Names below the cluster domain: ``<service>.<namespace>.svc``, ``_<port>._<protocol>.<service>...`` (SRV),
``<endpoint>.<service>...`` of headless Services, ``<dashed-ip>.<namespace>.pod``, and the reverse zones of
what is answered. A name that exists without the asked-for type is an empty success, one that does not is
NXDOMAIN.

Source: Kubernetes DNS-Based Service Discovery specification 1.1.0; CoreDNS' plugin kubernetes (``pods
insecure``).
"""

import ipaddress
from collections.abc import Callable, Iterable, Sequence

import msgspec

from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import Object, labels_of, name_of, namespace_of
from control_plane.services.cluster_dns import limits

SERVICE_NAME = "kubernetes.io/service-name"
SCHEMA_VERSION = "1.1.0"
TTL = 30


class Record(msgspec.Struct, frozen=True):
    """One resource record in text form; ``name`` is absolute with a final dot."""

    name: str
    type: str
    value: str
    ttl: int = TTL


class Answer(msgspec.Struct, frozen=True):
    """The result of a lookup, NXDOMAIN unless ``exists``. ``additional`` has the SRV targets' addresses."""

    exists: bool
    records: tuple[Record, ...] = ()
    additional: tuple[Record, ...] = ()


NXDOMAIN = Answer(False)
NODATA = Answer(True)


class Endpoint(msgspec.Struct, frozen=True):
    """A ready address behind a Service; ``hostname`` is the pod's or the dashed address."""

    ip: str
    hostname: str
    ports: tuple[tuple[str, str, int], ...]


class Sources(msgspec.Struct, frozen=True):
    """The lister functions through which the zone looks up API objects."""

    service: Callable[[str, str], Object | None]
    services_by_ip: Callable[[str], Sequence[Object]]
    slices: Callable[[str, str], Sequence[Object]]
    slices_by_ip: Callable[[str], Sequence[Object]]
    namespace_exists: Callable[[str], bool]


def endpoints_of(slices: Iterable[Object]) -> tuple[Endpoint, ...]:
    """All ready endpoints, each address once."""
    by_ip: dict[str, Endpoint] = {}
    for item in slices:
        ports = tuple(
            (port.get("name") or "", (port.get("protocol") or "TCP").lower(), int(port["port"]))
            for port in usable_ports(item)
        )
        for endpoint in item.get("endpoints") or ():
            if (endpoint.get("conditions") or {}).get("ready") is False:
                continue
            for ip in endpoint.get("addresses") or ():
                existing_endpoint = by_ip.get(ip)
                merged_ports = (
                    tuple(dict.fromkeys((*existing_endpoint.ports, *ports))) if existing_endpoint else ports
                )
                by_ip[ip] = Endpoint(ip, endpoint.get("hostname") or dashed_ip(ip), merged_ports)
    return tuple(by_ip.values())


def dashed_ip(ip: str) -> str:
    return ip.replace(".", "-").replace(":", "-")


def address_record_type(ip: str) -> str:
    return "AAAA" if ":" in ip else "A"


class Zone:
    """Answers questions for one cluster domain (no final dot, e.g. ``cluster.local``).

    ``name_servers``: addresses of ``ns.dns.<domain>``, the zone's name server.
    """

    def __init__(self, domain: str, sources: Sources, name_servers: Sequence[str] = ()) -> None:
        self.domain = domain.strip(".").lower()
        self._name_servers = tuple(name_servers)
        self._lister_sources = sources

    def soa_record(self) -> Record:
        value = f"ns.dns.{self.domain}. hostmaster.{self.domain}. 1 7200 1800 86400 {TTL}"
        return Record(f"{self.domain}.", "SOA", value)

    def contains_name(self, name: str) -> bool:
        """Whether a lower-case, absolute name is in the zone."""
        return name == f"{self.domain}." or name.endswith(f".{self.domain}.")

    def service_key_for_name(self, name: str) -> str:
        """The only Service (``namespace/name``) on which the name's answers depend, or an empty string."""
        suffix = f".svc.{self.domain}."
        labels = name.removesuffix(suffix).rsplit(".", 2) if name.endswith(suffix) else ()
        return f"{labels[-1]}/{labels[-2]}" if len(labels) > 1 else ""

    def lookup(self, name: str, kind: str) -> Answer:
        """Looks up the records of a name in the zone."""
        relative_name = name.removesuffix(f"{self.domain}.").strip(".")
        labels = relative_name.split(".") if relative_name else []
        if not labels:
            return self._lookup_apex(name, kind)
        match labels:
            case [*prefix, service, namespace, "svc"]:
                return self._lookup_service(name, kind, prefix, service, namespace)
            case ["dns-version"]:
                if kind == "TXT":
                    return Answer(True, (Record(name, "TXT", f'"{SCHEMA_VERSION}"'),))
                return NODATA
            case ["ns", "dns"]:
                return _answer_with_type(
                    kind, [Record(name, address_record_type(ip), ip) for ip in self._name_servers]
                )
            case ["dns"]:
                return NODATA
            case ["svc"] | ["pod"]:
                return NODATA
            case [namespace, "svc" | "pod"]:
                return NODATA if self._lister_sources.namespace_exists(namespace) else NXDOMAIN
            case [address, namespace, "pod"]:
                return self._lookup_pod(name, kind, address, namespace)
        return NXDOMAIN

    def _lookup_apex(self, name: str, record_type: str) -> Answer:
        if record_type == "SOA":
            return Answer(True, (self.soa_record(),))
        if record_type == "NS":
            server = f"ns.dns.{self.domain}."
            glue_records = tuple(Record(server, address_record_type(ip), ip) for ip in self._name_servers)
            return Answer(True, (Record(name, "NS", server),), glue_records)
        return NODATA

    def _lookup_pod(self, name: str, record_type: str, address: str, namespace: str) -> Answer:
        if not self._lister_sources.namespace_exists(namespace):
            return NXDOMAIN
        text = address.replace("-", ".") if address.count("-") == 3 else address.replace("-", ":")
        try:
            ip = str(ipaddress.ip_address(text))
        except ValueError:
            return NXDOMAIN
        return _answer_with_type(record_type, [Record(name, address_record_type(ip), ip)])

    def _lookup_service(
        self, name: str, record_type: str, prefix: list[str], service_name: str, namespace: str
    ) -> Answer:
        service = self._lister_sources.service(namespace, service_name)
        if service is None:
            return NXDOMAIN
        spec = service["spec"]
        service_domain = f"{service_name}.{namespace}.svc.{self.domain}."
        if spec.get("type") == "ExternalName":
            return (
                Answer(True, (Record(name, "CNAME", f"{spec['externalName'].rstrip('.')}."),))
                if not prefix
                else NXDOMAIN
            )
        is_headless = spec.get("clusterIP") in ("None", "", None)
        if len(prefix) == 2 and prefix[0].startswith("_") and prefix[1].startswith("_"):
            return self._lookup_srv(
                name, record_type, service, service_domain, is_headless, prefix[0][1:], prefix[1][1:]
            )
        if not prefix:
            return self._lookup_service_addresses(name, record_type, service, service_domain, is_headless)
        if len(prefix) == 1:
            endpoints = [
                item
                for item in endpoints_of(self._lister_sources.slices(namespace, service_name))
                if item.hostname == prefix[0] or dashed_ip(item.ip) == prefix[0]
            ]
            if not endpoints:
                return NXDOMAIN
            return _answer_with_type(
                record_type, [Record(name, address_record_type(item.ip), item.ip) for item in endpoints]
            )
        return NXDOMAIN

    def _lookup_service_addresses(
        self, name: str, record_type: str, service: Object, service_domain: str, is_headless: bool
    ) -> Answer:
        if record_type == "SRV":
            return self._lookup_srv(name, record_type, service, service_domain, is_headless, "*", "*")
        if not is_headless:
            spec = service["spec"]
            ips = spec.get("clusterIPs") or [spec["clusterIP"]]
            return _answer_with_type(record_type, [Record(name, address_record_type(ip), ip) for ip in ips])
        endpoints = endpoints_of(self._lister_sources.slices(namespace_of(service), name_of(service)))
        if not endpoints:
            # A headless Service without endpoints has no records at all.
            return NXDOMAIN
        return _answer_with_type(
            record_type, [Record(name, address_record_type(item.ip), item.ip) for item in endpoints]
        )

    def _lookup_srv(
        self,
        name: str,
        record_type: str,
        service: Object,
        service_domain: str,
        is_headless: bool,
        port: str,
        protocol: str,
    ) -> Answer:
        records: list[Record] = []
        additional_records: list[Record] = []
        if is_headless:
            # The endpoints of a slice share one tuple of ports, which is searched once.
            ports_by_id: dict[int, list[int]] = {}
            for endpoint in endpoints_of(
                self._lister_sources.slices(namespace_of(service), name_of(service))
            ):
                target = f"{endpoint.hostname}.{service_domain}"
                if id(endpoint.ports) not in ports_by_id:
                    ports_by_id[id(endpoint.ports)] = [
                        number
                        for port_name, port_protocol, number in endpoint.ports
                        if _matches_label_or_wildcard(port, port_name)
                        and _matches_label_or_wildcard(protocol, port_protocol)
                    ]
                for number in ports_by_id[id(endpoint.ports)][: limits.RESPONSE_RECORDS - len(records)]:
                    records.append(Record(name, "SRV", f"0 100 {number} {target}"))
                additional_records.append(Record(target, address_record_type(endpoint.ip), endpoint.ip))
        else:
            for item in service["spec"].get("ports") or ():
                if _matches_label_or_wildcard(port, item.get("name") or "") and _matches_label_or_wildcard(
                    protocol, (item.get("protocol") or "TCP").lower()
                ):
                    records.append(Record(name, "SRV", f"0 100 {item['port']} {service_domain}"))
            ips = service["spec"].get("clusterIPs") or [service["spec"]["clusterIP"]]
            additional_records.extend(Record(service_domain, address_record_type(ip), ip) for ip in ips)
        if not records:
            return NXDOMAIN
        if record_type not in ("SRV", "ANY"):
            return NODATA
        return Answer(True, tuple(records), tuple(additional_records))

    def lookup_ptr(self, name: str) -> Answer | None:
        """PTR for an address of a Service or a headless endpoint; None if the address is not the
        cluster's.
        """
        ip = address_from_reverse_name(name)
        if ip is None:
            return None
        for service in self._lister_sources.services_by_ip(ip):
            target = f"{name_of(service)}.{namespace_of(service)}.svc.{self.domain}."
            return Answer(True, (Record(name, "PTR", target),))
        records: list[Record] = []
        for item in self._lister_sources.slices_by_ip(ip):
            service_name = labels_of(item).get(SERVICE_NAME)
            if not service_name:
                continue
            for endpoint in endpoints_of([item]):
                if endpoint.ip == ip:
                    service_domain = f"{service_name}.{namespace_of(item)}.svc.{self.domain}."
                    records.append(Record(name, "PTR", f"{endpoint.hostname}.{service_domain}"))
        return Answer(True, tuple(dict.fromkeys(records))) if records else None


def _matches_label_or_wildcard(pattern: str, value: str) -> bool:
    return pattern in ("*", "any") or pattern == value


def _answer_with_type(record_type: str, records: Iterable[Record]) -> Answer:
    return Answer(True, tuple(record for record in records if record_type in (record.type, "ANY")))


def address_from_reverse_name(name: str) -> str | None:
    """The address in a name below ``in-addr.arpa.`` or ``ip6.arpa.``."""
    try:
        if name.endswith(".in-addr.arpa."):
            octets = name.removesuffix(".in-addr.arpa.").split(".")
            return str(ipaddress.IPv4Address(".".join(reversed(octets)))) if len(octets) == 4 else None
        if name.endswith(".ip6.arpa."):
            nibbles = "".join(reversed(name.removesuffix(".ip6.arpa.").split(".")))
            if len(nibbles) != 32:
                return None
            return str(ipaddress.IPv6Address(int(nibbles, 16)))
    except ValueError:
        return None
    return None
