"""A DNS responder with a fake upstream server."""

import dns.flags
import dns.message
import dns.rcode
import dns.rrset

from control_plane.lib.clock import FakeClock
from control_plane.services.cluster_dns.forward import Forwarder
from control_plane.services.cluster_dns.query_transport import parse
from control_plane.services.cluster_dns.responder import Responder
from control_plane.services.cluster_dns.zone import Sources, Zone

SPECS = {
    "web": {"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7", "fd00::7"]},
    "alias": {"type": "ExternalName", "externalName": "web.default.svc.cluster.local"},
    **{f"headless-{count}": {"clusterIP": "None"} for count in (0, 1, 5, 28, 29, 70, 300)},
}


class Upstream(Forwarder):
    query_count = 0

    async def _exchange(self, question, server):
        query = dns.message.from_wire(b"\0\0\0\0\0\1" + bytes(6) + question)
        self.query_count += 1
        response = dns.message.make_response(query)
        response.answer = [
            dns.rrset.from_text(query.question[0].name, 60, "IN", "CNAME", "cdn.example.net."),
            dns.rrset.from_text("cdn.example.net.", 10, "IN", "A", "192.0.2.1", "192.0.2.2", "192.0.2.3"),
        ]
        response.authority = [dns.rrset.from_text("example.net.", 60, "IN", "NS", "ns.cdn.example.net.")]
        return parse(response.to_wire(), len(question))


def responder(forwarder=None):
    def service(namespace, name):
        metadata = {"name": name, "namespace": namespace}
        return {"metadata": metadata, "spec": SPECS[name]} if name in SPECS else None

    def slices(namespace, name):
        count = int(name.removeprefix("headless-")) if name.startswith("headless-") else 0
        return [{"endpoints": [{"addresses": [f"10.244.{n // 250}.{n % 250}"]} for n in range(count)]}]

    zone = Zone("cluster.local", Sources(service, lambda ip: [], slices, lambda ip: [], lambda name: True))
    forwarder = forwarder or Forwarder((), FakeClock())
    return Responder(zone, forwarder.forward, ready=lambda: True, forwarder=forwarder)
