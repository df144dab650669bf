"""The table of fuzz targets. A target takes bytes and raises if the parser misbehaves."""

from collections.abc import Callable
from typing import NamedTuple

from tests.fuzz import chains, documents, wire


class Target(NamedTuple):
    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]


TARGETS = {
    "cel": Target(documents.fuzz_cel, documents.cel_seeds),
    "patches": Target(documents.fuzz_patches, documents.patch_seeds),
    "protobuf": Target(documents.fuzz_protobuf, documents.protobuf_seeds),
    "yaml": Target(documents.fuzz_yaml, documents.yaml_seeds),
    "http1": Target(wire.fuzz_http1, wire.http1_seeds),
    "quantities": Target(documents.fuzz_quantity, documents.quantity_seeds),
    "selectors": Target(documents.fuzz_selector, documents.selector_seeds),
    "http2": Target(wire.fuzz_http2, wire.http2_seeds),
    "hpack": Target(wire.fuzz_hpack, wire.header_block_seeds),
    "certificates": Target(chains.fuzz_certificate_chain, chains.seeds),
    "websocket": Target(wire.fuzz_websocket, wire.websocket_seeds),
    "spdy": Target(wire.fuzz_spdy, wire.spdy_seeds),
}
