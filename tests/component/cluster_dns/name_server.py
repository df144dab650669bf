"""An upstream name server for tests."""

import contextlib
import socketserver
import threading
from collections.abc import Iterator

import dns.message
import dns.rcode
import dns.rrset


@contextlib.contextmanager
def name_server(answer: str | dns.rcode.Rcode, address: str = "127.0.0.1", port: int = 0) -> Iterator[str]:
    """Answers every query with one address or error, and yields where it listens."""

    class Handler(socketserver.DatagramRequestHandler):
        def handle(self) -> None:
            query = dns.message.from_wire(self.rfile.read())
            response = dns.message.make_response(query, recursion_available=True)
            if isinstance(answer, dns.rcode.Rcode):
                response.set_rcode(answer)
            else:
                response.answer.append(dns.rrset.from_text(query.question[0].name, 30, "IN", "A", answer))
            self.wfile.write(response.to_wire())

    with socketserver.UDPServer((address, port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"{address}:{server.server_address[1]}"
        finally:
            server.shutdown()
