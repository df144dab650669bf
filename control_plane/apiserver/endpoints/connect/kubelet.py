"""Resolves a node's kubelet address and builds the TLS client configuration for it.

Source: k8s.io/kubernetes/pkg/kubelet/client/kubelet_client.go.
"""

import ssl

import msgspec

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.storage.interface import Store
from control_plane.component_base import ciphers
from control_plane.component_base.flags import UsageError
from control_plane.lib.tls import openssl as tls_openssl

DEFAULT_PORT = 10250


class KubeletSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The ``--kubelet-*`` flags; ``timeout`` is in seconds.

    ``allow_loopback`` lets ``nodes/proxy`` reach kubelets on loopback addresses, for development clusters.
    """

    client_certificate: str = ""
    client_key: str = ""
    certificate_authority: str = ""
    preferred_address_types: tuple[str, ...] = ()
    timeout: float = 5.0
    allow_loopback: bool = False


class Location(msgspec.Struct, frozen=True):
    """The address and TLS context for a kubelet connection."""

    host: str
    port: int
    context: ssl.SSLContext | None


class Kubelets:
    """Looks up kubelet addresses in Node objects."""

    def __init__(self, settings: KubeletSettings, store: Store) -> None:
        self.settings = settings
        self._store = store
        build_tls_context(settings)

    def locate_kubelet(self, node_name: str, *, verify: bool = True) -> Location:
        """Returns the location of a node's kubelet. Without ``verify``, any serving certificate is accepted.

        Raises: StatusError 404 (no such node) or 500 (no usable address).
        """
        entry = self._store.peek("minions", "", node_name)
        if entry is None:
            raise errors.not_found("nodes", node_name)
        node = entry.decode()
        context = self.tls_context()
        if not verify:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return Location(
            preferred_address(node, self.settings.preferred_address_types), kubelet_port(node), context
        )

    def tls_context(self) -> ssl.SSLContext:
        # Connections to kubelets are few: reading two small files for each keeps renewal trivial.
        return build_tls_context(self.settings)


def kubelet_port(node: Object) -> int:
    endpoints = (node.get("status") or {}).get("daemonEndpoints") or {}
    return int((endpoints.get("kubeletEndpoint") or {}).get("Port") or DEFAULT_PORT)


def preferred_address(node: Object, preferred: tuple[str, ...]) -> str:
    addresses = (node.get("status") or {}).get("addresses") or ()
    for address_type in preferred:
        for address in addresses:
            if address.get("type") == address_type and address.get("address"):
                return str(address["address"])
    types = " ".join(preferred)
    known_addresses = ", ".join(f"{item.get('type')}:{item.get('address')}" for item in addresses)
    raise errors.internal_error(
        f"no preferred addresses found; known addresses: [{known_addresses}], wanted: [{types}]"
    )


def build_tls_context(settings: KubeletSettings) -> ssl.SSLContext:
    """Builds the TLS context from the ``--kubelet-*`` files.

    Raises: ``UsageError`` when a file cannot be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    tls_openssl.speed_up_handshakes(context)
    context.set_ciphersuites(ciphers.TLS13_SUITES)
    context.check_hostname = bool(settings.certificate_authority)
    if not settings.certificate_authority:
        context.verify_mode = ssl.CERT_NONE
    try:
        if settings.certificate_authority:
            context.load_verify_locations(settings.certificate_authority)
        if settings.client_certificate:
            context.load_cert_chain(settings.client_certificate, settings.client_key or None)
    except (OSError, ssl.SSLError) as error:
        raise UsageError(f"cannot use the kubelet client certificate or CA: {error}") from error
    return context
