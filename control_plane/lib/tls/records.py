"""Lowers the cost of each TLS record, for connections that carry lists, logs or exec streams."""

import operator
import ssl
from typing import Final

from control_plane.lib.tls import openssl

#: In Go's order. OpenSSL begins with the second, which takes longer for each byte.
_TLS13_SUITES: Final = b"TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256"


class DirectSSLObject(ssl.SSLObject):
    """An SSLObject that bypasses the Python wrappers for read and write."""

    read = property(operator.attrgetter("_sslobj.read"))
    write = property(operator.attrgetter("_sslobj.write"))


def speed_up_records(context: ssl.SSLContext) -> None:
    openssl.set_tls13_suites(context, _TLS13_SUITES)
    context.sslobject_class = DirectSSLObject
