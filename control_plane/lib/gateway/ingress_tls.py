"""The certificates of Ingresses, and the hosts that redirect to HTTPS; pure.

A host gets a certificate of its own namespace if there is one. Otherwise it gets the oldest that is a
wildcard or belongs to another Ingress with a rule for the host.
"""

from collections.abc import Iterator, Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey, annotations_of, namespace_of
from control_plane.lib.gateway import certificate_validation
from control_plane.lib.gateway import hosts as host_names
from control_plane.lib.gateway.model import ANY, Certificate, Fault, certificate_name

REDIRECT = "kubeforge.io/ssl-redirect"


class _CertificateCandidate(msgspec.Struct, frozen=True):
    """A ``tls`` entry's certificate for one name. A lower ``age`` is older."""

    age: int
    name: str
    secret: ObjectKey
    ingress: Object
    has_rule: bool


def redirected_hosts(ingress: Object) -> set[str]:
    """Returns the hosts of the rules that a ``tls`` entry covers, whether or not its Secret is usable."""
    spec = ingress.get("spec") or {}
    if not spec.get("tls") or annotations_of(ingress).get(REDIRECT) == "false":
        return set()
    hosts = {str(rule["host"]) for rule in spec.get("rules") or () if rule.get("host")}
    if not all(entry.get("hosts") for entry in spec["tls"]):
        return hosts
    covered = {host for entry in spec["tls"] for host in entry["hosts"]}
    return {host for host in hosts if host in covered or host_names.wildcard_for(host) in covered}


class Certificates:
    """Collects the certificate to serve for each Ingress host."""

    def __init__(self, secrets: Mapping[ObjectKey, Object], problems: list[Fault]) -> None:
        self._secrets = secrets
        self._problems = problems
        self._secret_by_host: dict[str, ObjectKey] = {}
        self._candidates: dict[str, list[_CertificateCandidate]] = {}
        self._host_by_alias: dict[str, str] = {}
        self._oldest_candidates: dict[tuple[str, str], _CertificateCandidate] = {}
        """By name and namespace."""
        self._secret_problems: dict[ObjectKey, tuple[str, str] | None] = {}
        self._added_count = 0
        self._pems_by_secret: dict[ObjectKey, bytes] = {}
        self.https_redirect_hosts: set[str] = set()
        self.default_secret_key: ObjectKey | None = None
        self._default_problem = ""

    def __iter__(self) -> Iterator[Certificate]:
        hosts: dict[ObjectKey, list[str]] = {self.default_secret_key: []} if self.default_secret_key else {}
        for host, key in sorted(self._secret_by_host.items()):
            hosts.setdefault(key, []).append(host)
        for key in sorted(hosts):
            yield Certificate(certificate_name(key), tuple(hosts[key]), self._pems_by_secret[key])

    def set_default_certificate(self, key: ObjectKey) -> None:
        """Serve a Secret's certificate for the hosts that have none, if it is usable."""
        if problem := self._load_secret(key):
            self._default_problem = f", because the default certificate is unusable: {problem[1]}"
        else:
            self.default_secret_key = key

    def add(self, ingress: Object, hosts: list[str]) -> None:
        """Adds an Ingress's certificates."""
        rule_hosts = set(hosts)
        self._added_count += 1
        for tls in (ingress.get("spec") or {}).get("tls") or ():
            tls_hosts = host_names.filter_valid_hosts(tls.get("hosts") or hosts, ingress, self._problems)
            key = ObjectKey(namespace_of(ingress), str(tls.get("secretName") or ""))
            if problem := self.secret_problem(key):
                self._problems.append(Fault(ingress, *problem))
                continue
            for host in tls_hosts if key.name else ():
                candidate = _CertificateCandidate(self._added_count, host, key, ingress, host in rule_hosts)
                self._candidates.setdefault(host, []).append(candidate)
                self._oldest_candidates.setdefault((host, key.namespace), candidate)

    def secret_problem(self, key: ObjectKey) -> tuple[str, str] | None:
        """Returns the reason and message of an Event if a ``tls`` entry gets no certificate from it."""
        if not key.name and self.default_secret_key:
            return None
        if key not in self._secret_problems:
            self._secret_problems[key] = self._load_secret(key)
        return self._secret_problems[key]

    def share_with_alias(self, host: str, alias: str) -> None:
        """Serve a host's certificate for an alias that has none."""
        self._host_by_alias[alias] = host

    def assign_certificates(self, owners: Mapping[str, str]) -> None:
        """Chooses the certificate for each name. ``owners`` has the namespace of each host that is served."""
        names = (self._candidates.keys() | owners.keys()) - {ANY}
        selected_offers = {
            name: candidate for name in names if (candidate := self._select_certificate(name, owners))
        }
        for alias, host in self._host_by_alias.items():
            if host in selected_offers and (
                alias not in selected_offers or selected_offers[alias].secret.namespace != owners[alias]
            ):
                host_candidate = selected_offers[host]
                if host_candidate.name == host:
                    selected_offers[alias] = host_candidate
        for name, candidate in sorted(selected_offers.items()):
            wildcard = host_names.wildcard_for(name)
            # HAProxy finds the wildcard's certificate by itself.
            if (
                name == wildcard
                or candidate.name != wildcard
                or selected_offers.get(wildcard) is not candidate
            ):
                self._secret_by_host[name] = candidate.secret
        for name, candidates in self._candidates.items():
            for candidate in candidates:
                if name not in selected_offers:
                    message = f"the certificate is not used for host {name}, which another namespace serves"
                elif selected_offers[name].secret != candidate.secret:
                    secret = "/".join(selected_offers[name].secret)
                    message = f"host {name} already uses the certificate of Secret {secret}"
                else:
                    continue
                self._problems.append(Fault(candidate.ingress, "Conflict", message))

    def _select_certificate(self, name: str, owners: Mapping[str, str]) -> _CertificateCandidate | None:
        wildcard = host_names.wildcard_for(name)
        owner = owners.get(name) or owners.get(wildcard)
        exact_offers = self._candidates.get(name, [])
        if owner is None:
            # Only rules without a host serve this name.
            owner_certs = [
                candidate for candidate in exact_offers if candidate.secret.namespace == owners.get(ANY)
            ]
            return next(iter(owner_certs or exact_offers), None)
        owner_wildcard = self._oldest_candidates.get((wildcard, owner))
        candidates = [*exact_offers, *self._candidates.get(wildcard, ())[:1], *filter(None, [owner_wildcard])]
        owner_certs = [candidate for candidate in candidates if candidate.secret.namespace == owner]
        fallbacks = [
            candidate for candidate in candidates if candidate.has_rule or candidate.name == wildcard
        ]
        return (
            owner_certs[0]
            if owner_certs
            else min(fallbacks, key=lambda candidate: candidate.age, default=None)
        )

    def _load_secret(self, key: ObjectKey) -> tuple[str, str] | None:
        """Return the reason and message of an Event if the Secret is unusable."""
        if not key.name:
            hint = self._default_problem or "; set gateway.default_certificate"
            message = "a tls entry has no secretName: HTTPS uses the default self-signed certificate"
            return "SecretNotFound", message + hint
        if key not in self._secrets:
            return "SecretNotFound", f"Secret {key.name} does not exist"
        try:
            self._pems_by_secret[key] = certificate_validation.tls_secret_pem(self._secrets[key])
        except certificate_validation.InvalidCertificate as error:
            return "InvalidCertificate", f"Secret {key.name}: {error}"
        return None
