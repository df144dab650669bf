"""Applies the ``proxy-ssl-`` annotations: how TLS connections to a backend are verified; pure."""

from collections.abc import Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import certificate_validation, chain_depth
from control_plane.lib.gateway.model import (
    Backend,
    CABundle,
    Certificate,
    Tls,
    build_ca_bundle,
    certificate_name,
    content_hash,
)
from control_plane.lib.gateway.nginx.directives import Location
from control_plane.lib.gateway.nginx.options import BackendTls


class BackendCertificates:
    """Collects the CA bundles and client certificates that the backends of Ingresses use."""

    def __init__(self, secrets: Mapping[ObjectKey, Object]) -> None:
        self._secrets = secrets
        self._loaded: dict[tuple[str, BackendTls], Tls] = {}
        self.authorities: dict[str, CABundle] = {}
        self.certificates: dict[str, Certificate] = {}

    def apply(self, backend: Backend, location: Location) -> Backend:
        """Returns the backend with the TLS options of its Ingress.

        Raises: ValueError if they cannot be met.
        """
        wanted, namespace = location.options.backend_tls, location.ingress.partition("/")[0]
        if wanted is None or not (backend.source or backend.endpoints or backend.external_name):
            return backend
        if backend.protocol not in ("https", "h2"):
            if location.options.needs_backend_tls:
                raise ValueError("the proxy-ssl annotations need backend-protocol HTTPS or GRPCS")
            return backend
        if (namespace, wanted) not in self._loaded:
            self._loaded[namespace, wanted] = self._load(namespace, wanted)
        name = wanted.name or backend.external_name or f"{location.service[0]}.{namespace}.svc"
        tls = msgspec.structs.replace(self._loaded[namespace, wanted], name=name)
        return msgspec.structs.replace(backend, name=f"{backend.name}_{content_hash(tls)}", tls=tls)

    def _load(self, namespace: str, wanted: BackendTls) -> Tls:
        authorities = certificate = ""
        key = ObjectKey(namespace, wanted.secret)
        if not wanted.secret:
            if wanted.verifies and wanted.depth is not None:
                raise ValueError("proxy-ssl-verify-depth needs the CA in a proxy-ssl-secret")
        elif (secret := self._secrets.get(key)) is None:
            raise ValueError(f"Secret {wanted.secret} does not exist")
        else:
            try:
                if wanted.verifies:
                    pem, _ = certificate_validation.client_ca_of(secret)
                    bundle = build_ca_bundle([chain_depth.limit(pem, wanted.depth)])
                    authorities = self.authorities.setdefault(bundle.name, bundle).name
                if (secret.get("data") or {}).get("tls.crt"):
                    pair = Certificate(
                        certificate_name(key), (), certificate_validation.tls_secret_pem(secret)
                    )
                    certificate = self.certificates.setdefault(pair.name, pair).name
            except certificate_validation.InvalidCertificate as error:
                raise ValueError(f"Secret {wanted.secret} is unusable: {error}") from error
        return Tls("", authorities, certificate, wanted.verifies, wanted.ciphers, wanted.versions)
