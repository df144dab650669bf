"""The certificates of Ingresses, and the hosts that redirect to HTTPS; pure. The oldest Ingress wins."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from control_plane.api.meta import Object, ObjectKey, annotations_of, namespace_of
from control_plane.node.gateway import certificate_validation
from control_plane.node.gateway import hosts as host_names
from control_plane.node.gateway.model import Certificate, Fault, certificate_name

REDIRECT = "kubeforge.io/ssl-redirect"


class Certificates:
    """Collects the certificate to serve for each Ingress host."""

    def __init__(self, secrets: Mapping[ObjectKey, Object], faults: list[Fault]) -> None:
        self._secrets = secrets
        self._faults = faults
        self._by_host: dict[str, ObjectKey] = {}
        self._pems: dict[ObjectKey, bytes] = {}
        self.secure: set[str] = set()

    def __iter__(self) -> Iterator[Certificate]:
        hosts: dict[ObjectKey, list[str]] = {}
        for host, key in sorted(self._by_host.items()):
            hosts.setdefault(key, []).append(host)
        for key in sorted(hosts):
            yield Certificate(certificate_name(key), tuple(hosts[key]), self._pems[key])

    def add(self, ingress: Object, hosts: list[str], *, always_redirects: bool) -> None:
        """Adds an Ingress's certificates.

        With ``always_redirects``, a host that only has the default certificate redirects too.
        """
        covered: set[str] = set()
        for tls in (ingress.get("spec") or {}).get("tls") or ():
            named = host_names.valid(tls.get("hosts") or hosts, ingress, self._faults)
            key = ObjectKey(namespace_of(ingress), str(tls.get("secretName") or ""))
            problem = self._load(key)
            if always_redirects or not problem:
                covered.update(named)
            if problem:
                self._faults.append(Fault(ingress, *problem))
                continue
            for host in named:
                if self._by_host.setdefault(host, key) != key:
                    message = (
                        f"host {host} already uses the certificate of Secret {'/'.join(self._by_host[host])}"
                    )
                    self._faults.append(Fault(ingress, "Conflict", message))
        if annotations_of(ingress).get(REDIRECT) != "false":
            self.secure |= {host for host in hosts if covered & {host, f"*.{host.partition('.')[2]}"}}

    def share(self, host: str, alias: str) -> None:
        """Serve a host's certificate for an alias that has none."""
        if host in self._by_host:
            self._by_host.setdefault(alias, self._by_host[host])

    def _load(self, key: ObjectKey) -> tuple[str, str] | None:
        """Return the reason and message of an Event if the Secret is unusable."""
        if not key.name:
            return (
                "SecretNotFound",
                "a tls entry has no secretName: HTTPS uses the default self-signed certificate",
            )
        if key not in self._secrets:
            return "SecretNotFound", f"Secret {key.name} does not exist"
        try:
            self._pems[key] = certificate_validation.pem_of(self._secrets[key])
        except certificate_validation.InvalidCertificate as error:
            return "InvalidCertificate", f"Secret {key.name}: {error}"
        return None
