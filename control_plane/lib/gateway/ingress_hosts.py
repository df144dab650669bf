"""The annotations that apply to a whole host: server snippets and client certificates; pure.

They restrict the paths of the Ingress's own namespace. If they cannot be enforced, those paths fail closed.
"""

from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey, name_of, namespace_of
from control_plane.lib.gateway import certificate_validation, chain_depth
from control_plane.lib.gateway.model import ANY, CABundle, content_hash
from control_plane.lib.gateway.nginx import snippets
from control_plane.lib.gateway.nginx.directives import NO_HOST_OPTIONS, HostOptions
from control_plane.lib.gateway.nginx.options import PREFIX, ClientTls, Options, secret_key


class Hosts:
    """Collects each host's options. Ingresses are added from the oldest to the newest."""

    def __init__(self, secrets: Mapping[ObjectKey, Object]) -> None:
        self._secrets = secrets
        self.shared_client_cas: frozenset[str] = frozenset()
        """The Secrets, as ``namespace/name``, that other namespaces can use."""
        self._host_owners: dict[str, str] = {}
        self._options_by_host: dict[tuple[str, str], HostOptions] = {}
        self._loaded_cas: dict[tuple[ObjectKey, int | None], CABundle] = {}
        self.client_cas: dict[str, CABundle] = {}
        self.rewriting_hosts: set[str] = set()
        """The hosts on which a server-snippet changes the path."""

    def options_for(self, namespace: str, host: str) -> HostOptions:
        return self._options_by_host.get((namespace, host), NO_HOST_OPTIONS)

    def add(self, ingress: Object, hosts: Iterable[str], options: Options) -> None:
        """Raises: ValueError if the Ingress's options cannot be enforced on all of its hosts."""
        namespace, hosts = namespace_of(ingress), list(hosts)
        for host in hosts:
            self._host_owners.setdefault(host, namespace)
        if options.client_tls is None and options.host_snippet == snippets.EMPTY:
            return
        bundle = self._load_client_ca(namespace, options.client_tls) if options.client_tls else None
        has_snippet, changes_route = (
            options.host_snippet != snippets.EMPTY,
            options.host_snippet.changes_route,
        )
        for host in hosts:
            host_options = self.options_for(namespace, host)
            if bundle and (host == ANY or self._host_owners[host] != namespace):
                raise ValueError("client certificates need a host that no other namespace had first")
            if bundle and host_options.client_tls not in (None, options.client_tls):
                raise ValueError(
                    f"host {host} has other auth-tls annotations than Ingress {name_of(ingress)}"
                )
            if has_snippet and host_options.snippet not in (snippets.EMPTY, options.host_snippet):
                raise ValueError(f"host {host} has another server-snippet than Ingress {name_of(ingress)}")
            if bundle:
                self.client_cas[host] = bundle
                host_options = msgspec.structs.replace(host_options, client_tls=options.client_tls)
            if changes_route:
                self.rewriting_hosts.add(host)
            if has_snippet:
                host_options = msgspec.structs.replace(host_options, snippet=options.host_snippet)
            self._options_by_host[namespace, host] = host_options

    def _load_client_ca(self, namespace: str, client: ClientTls) -> CABundle:
        name, key = client.secret, secret_key(client.secret, namespace)
        if "/" in name and name not in self.shared_client_cas:
            raise ValueError(
                f"{PREFIX}auth-tls-secret names the Secret {name} of another namespace; copy it to this "
                "namespace, or list it in the setting gateway.shared_client_cas"
            )
        if (key, client.depth) in self._loaded_cas:
            return self._loaded_cas[key, client.depth]
        secret = self._secrets.get(key)
        if secret is None:
            raise MissingSecret(f"Secret {name} does not exist")
        try:
            pem, crl = certificate_validation.client_ca_of(secret)
            pem = chain_depth.limit(pem, client.depth)
        except certificate_validation.InvalidCertificate as error:
            raise ValueError(f"Secret {name} is unusable: {error}") from error
        bundle = CABundle(f"clients-{content_hash((pem, crl))}", pem, crl)
        return self._loaded_cas.setdefault((key, client.depth), bundle)


class MissingSecret(ValueError):
    """The Secret with a CA does not exist, at least not yet."""
