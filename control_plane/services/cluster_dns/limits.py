"""The limits of cluster DNS on what clients send and what it caches. All are listed in docs/limits.md."""

from typing import Final

QUERY_BYTES: Final = 4 * 1024
#: Records in a query besides its one question. Real queries have at most an SOA, an OPT and a TSIG record.
QUERY_RECORDS: Final = 4
#: Records in one section of a response. No more fit into the 64 KiB of a message.
RESPONSE_RECORDS: Final = 4096
#: ExternalName Services that lead to one another.
CNAME_CHAIN: Final = 8

#: Each cache (one for cluster names, two for forwarded names), measured in wire format.
DNS_CACHE_BYTES: Final = 4 * 1024 * 1024
DNS_CACHE_ENTRIES: Final = 10_000

PENDING_QUERIES: Final = 2000
CLIENT_PENDING_QUERIES: Final = 500
UDP_UNSENT_BYTES: Final = 1024 * 1024
TCP_CONNECTIONS: Final = 256
CLIENT_TCP_CONNECTIONS: Final = 128
TCP_IDLE_SECONDS: Final = 10
