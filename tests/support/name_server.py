"""A name server for tests, which knows only the names that it is given."""

import contextlib
import socket
import threading
from collections.abc import Iterator, Mapping

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset


@contextlib.contextmanager
def serve(listener: socket.socket, records: Mapping[str, str]) -> Iterator[None]:
    """Answers on a bound UDP socket, and closes it afterwards.

    A record is an IPv4 address or the name of an error, such as SERVFAIL. `*` stands for all other names.
    """

    def respond() -> None:
        while (request := listener.recvfrom(4096))[0]:
            response = dns.message.make_response(dns.message.from_wire(request[0]), recursion_available=True)
            question = response.question[0]
            record = records.get(question.name.to_text(omit_final_dot=True), records.get("*", "NXDOMAIN"))
            if record.isalpha():
                response.set_rcode(dns.rcode.from_text(record))
            elif question.rdtype == dns.rdatatype.A:
                response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", record))
            with contextlib.suppress(BrokenPipeError):
                listener.sendto(response.to_wire(), request[1])

    thread = threading.Thread(target=respond, daemon=True)
    thread.start()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # It has no peer, but this ends the wait for a query.
            listener.shutdown(socket.SHUT_RDWR)
        thread.join()
        listener.close()


def bind(address: str, port: int = 0) -> socket.socket:
    listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    listener.bind((address, port))
    return listener
