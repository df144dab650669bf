"""Resolves the references of listeners and routes, and enforces ReferenceGrants.

Source: sigs.k8s.io/gateway-api, apis/v1beta1/referencegrant_types.go.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from control_plane.api.meta import Object, ObjectKey, labels_of, name_of, namespace_of
from control_plane.lib.gateway import certificate_validation
from control_plane.lib.gateway.backend_tls import Policies
from control_plane.lib.gateway.endpoint_selection import ServiceBackends, SlicesOf
from control_plane.lib.gateway.kinds import GROUP
from control_plane.lib.gateway.model import Backend, content_hash


class Problem(Exception):
    """An invalid reference or setting, with the reason and message for the status condition."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message


class Owner(NamedTuple):
    """The ``Gateway`` or ``ListenerSet`` that defines a listener."""

    kind: str
    key: ObjectKey


class Grants:
    """An index of the cross-namespace references that ReferenceGrants allow."""

    def __init__(self, grants: Iterable[Object]) -> None:
        self._allowed_references = {
            (
                source.get("kind"),
                source.get("namespace"),
                namespace_of(grant),
                target.get("kind"),
                target.get("name") or "",
            )
            for grant in grants
            for source in grant["spec"].get("from") or ()
            for target in grant["spec"].get("to") or ()
            if source.get("group") == GROUP and not target.get("group")
        }

    def allows_reference(self, kind: str, namespace: str, target: str, key: ObjectKey) -> bool:
        """Whether a ``kind`` in ``namespace`` may refer to the ``target`` that ``key`` names."""
        candidates = {(kind, namespace, key.namespace, target, name) for name in ("", key.name)}
        return key.namespace == namespace or not candidates.isdisjoint(self._allowed_references)


class References(msgspec.Struct, frozen=True):
    """Resolves references to API objects. ``certificate`` is the client certificate for backend TLS."""

    grants: Grants
    services: Mapping[ObjectKey, Object]
    secrets: Mapping[ObjectKey, Object]
    config_maps: Mapping[ObjectKey, Object]
    slices_of: SlicesOf
    policies: Policies
    certificate: str = ""
    backends: ServiceBackends | None = None
    """Remembers the resolved Service ports."""

    def resolve_backend_ref(
        self, kind: str, namespace: str, ref: Object, *, by_policy: bool = True
    ) -> Backend | None:
        """Resolves a ``backendRef``, or returns None if its BackendTLSPolicy was rejected.

        Policies apply only with ``by_policy``.

        Raises: Problem.
        """
        if ref.get("group") or ref.get("kind", "Service") != "Service":
            raise Problem("InvalidKind", f"{ref.get('kind')} {ref['name']} is not a Service")
        key = service_key(namespace, ref)
        if not self.grants.allows_reference(kind, namespace, "Service", key):
            raise Problem("RefNotPermitted", f"no ReferenceGrant allows Service {'/'.join(key)}")
        service = self.services.get(key)
        if service is None:
            raise Problem("BackendNotFound", f"Service {'/'.join(key)} does not exist")
        if (service.get("spec") or {}).get("type") == "ExternalName":
            raise Problem("InvalidKind", f"Service {'/'.join(key)} is of type ExternalName")
        if leads_to_gateway(service):
            raise Problem("InvalidKind", f"Service {'/'.join(key)} leads back to the gateway")
        backends = self.backends or ServiceBackends(self.slices_of)
        port = backends.find_port(service, {"number": ref.get("port")})
        if port is None:
            raise Problem("BackendNotFound", f"Service {'/'.join(key)} has no TCP port {ref.get('port')}")
        resolved_backend = backends.backend(service, port)
        if not by_policy or not self.policies.has_policy(key, port):
            return resolved_backend
        tls = self.policies.tls_for_port(key, port)
        if tls is None:
            return None
        tls = msgspec.structs.replace(tls, certificate=self.certificate)
        return msgspec.structs.replace(
            resolved_backend, name=f"{resolved_backend.name}_{content_hash(tls)}", tls=tls
        )

    def resolve_certificate_ref(self, owner: Owner, ref: Object) -> tuple[ObjectKey, bytes]:
        """Resolves a reference to a listener certificate or a backend client certificate.

        Raises: Problem.
        """
        key = secret_key(owner, ref)
        if key is None:
            raise Problem("InvalidCertificateRef", f"{ref.get('kind')} {ref['name']} is not a Secret")
        if not self.grants.allows_reference(owner.kind, owner.key.namespace, "Secret", key):
            raise Problem("RefNotPermitted", f"no ReferenceGrant allows Secret {'/'.join(key)}")
        secret = self.secrets.get(key)
        if secret is None:
            raise Problem("InvalidCertificateRef", f"Secret {'/'.join(key)} does not exist")
        try:
            return key, certificate_validation.tls_secret_pem(secret)
        except certificate_validation.InvalidCertificate as error:
            raise Problem("InvalidCertificateRef", f"Secret {'/'.join(key)}: {error}") from error

    def resolve_ca_certificate_ref(self, gateway: ObjectKey, ref: Object) -> bytes:
        """Resolves a Gateway's ``caCertificateRef``.

        Raises: Problem.
        """
        key = config_map_key(gateway.namespace, ref)
        if key is None:
            message = f"{ref['kind']} {ref['name']} is not a ConfigMap"
            raise Problem("InvalidCACertificateKind", message)
        if not self.grants.allows_reference("Gateway", gateway.namespace, "ConfigMap", key):
            raise Problem("RefNotPermitted", f"no ReferenceGrant allows ConfigMap {'/'.join(key)}")
        config_map = self.config_maps.get(key)
        if config_map is None:
            raise Problem("InvalidCACertificateRef", f"ConfigMap {'/'.join(key)} does not exist")
        try:
            return certificate_validation.ca_bundle_of_config_map(config_map)
        except certificate_validation.InvalidCertificate as error:
            raise Problem("InvalidCACertificateRef", f"ConfigMap {'/'.join(key)}: {error}") from error


def leads_to_gateway(service: Object) -> bool:
    """Whether it is a Gateway's own Service, to which a route would send each request for ever."""
    has_our_name = re.fullmatch(r".*-kubeforge|gateway-[0-9a-f]{12}", name_of(service)) is not None
    return has_our_name and f"{GROUP}/gateway-name" in labels_of(service)


def service_key(namespace: str, wanted: Object) -> ObjectKey:
    """Returns the Service key of a ``backendRef`` in ``namespace``."""
    return ObjectKey(wanted.get("namespace") or namespace, wanted["name"])


def secret_key(owner: Owner, wanted: Object) -> ObjectKey | None:
    if wanted.get("group") or wanted.get("kind", "Secret") != "Secret":
        return None
    return ObjectKey(wanted.get("namespace") or owner.key.namespace, wanted["name"])


def config_map_key(namespace: str, wanted: Object) -> ObjectKey | None:
    if wanted.get("group") or wanted["kind"] != "ConfigMap":
        return None
    return ObjectKey(wanted.get("namespace") or namespace, wanted["name"])
