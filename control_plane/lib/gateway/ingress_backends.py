"""Resolves the backends of Ingresses and applies their annotations; pure.

An Ingress whose protections cannot be enforced gets the backend that returns 403.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey, annotations_of, key_of, namespace_of
from control_plane.lib.gateway import auth_urls, ingress_backend_tls, ingress_hosts, limits
from control_plane.lib.gateway import hosts as host_names
from control_plane.lib.gateway.annotations import Effect, classify
from control_plane.lib.gateway.endpoint_selection import ServiceBackends, SlicesOf
from control_plane.lib.gateway.model import FORBIDDEN, Backend, Endpoint, Fault, content_hash
from control_plane.lib.gateway.nginx import directives, error_pages, htpasswd, options, outbound
from control_plane.lib.gateway.nginx.output import Output, password_key

NO_ENDPOINTS_BACKEND = "_nowhere"
"""The backend of routes whose Service cannot be found: it has no pods."""
_NOT_FOUND = Backend("_not_found", lines=("http-request return status 404",))
RESTRICTION_REASON, IGNORED_ANNOTATION_REASON = "UnsupportedAccessRestriction", "UnsupportedAnnotation"
PROTECTION_REASON = "UnsupportedProtection"


class Backends:
    """Builds the HAProxy backends of Ingresses and tracks which Ingresses fail closed."""

    def __init__(
        self,
        services: Mapping[ObjectKey, Object],
        secrets: Mapping[ObjectKey, Object],
        slices_of: SlicesOf,
        problems: list[Fault],
    ) -> None:
        self._services, self._secrets, self._problems = services, secrets, problems
        self._service_backends = ServiceBackends(slices_of)
        self._variants: dict[Hashable, str] = {}
        self._unusable_users: dict[str, int] = {}
        self._annotated_paths: Counter[tuple[str, str]] = Counter()
        self.output = Output()
        self.host_options = ingress_hosts.Hosts(secrets)
        self.tls = ingress_backend_tls.BackendCertificates(secrets)
        self.external_name_hosts: frozenset[str] | None = None
        """The targets that ExternalName Services can have, or None for all."""
        self.external_name_ingresses: set[ObjectKey] = set()
        """The Ingresses that can use ExternalName Services."""
        self.auth_url_hosts: frozenset[str] | None = None
        """The hosts that an auth-url can name besides its namespace's Services, or None for all."""
        self.fallback_rules: dict[str, str] = {}
        """By backend, the frontend's rule that replaces it while it has no endpoints."""
        self.denied_ingresses: set[ObjectKey] = set()
        self.denied_hosts: dict[tuple[str, str], Object] = {}
        """By namespace and host, the Ingress that restricts access to the whole host."""

    def _add_problem(self, ingress: Object, reason: str, message: str) -> None:
        self._problems.append(Fault(ingress, reason, message))

    def deny_ingress(self, ingress: Object, reason: str, cause: str) -> None:
        self.denied_ingresses.add(key_of(ingress))
        self._add_problem(ingress, reason, f"all requests get 403, because {cause}")

    def fail_closed(self, ingress: Object, whole_hosts: Iterable[str]) -> None:
        """Makes a rejected Ingress fail closed, and also its namespace's other Ingresses for these hosts."""
        self.denied_ingresses.add(key_of(ingress))
        for host in whole_hosts:
            self.denied_hosts.setdefault((namespace_of(ingress), host), ingress)

    def read_annotations(self, ingress: Object, hosts: Iterable[str], paths: int) -> options.Options:
        """Return the options of an Ingress, and record what cannot be honored."""
        raw, hosts = annotations_of(ingress), list(hosts)
        parsed_options, unread_annotations = options.parse(raw, namespace_of(ingress))
        effects = classify({key: raw[key] for key in unread_annotations})
        labels = {
            key: f"{key} ({unread_annotations[key]})" if unread_annotations[key] else key for key in effects
        }
        denying = (Effect.DENY, Effect.DENY_HOST)
        unmet = [labels[key] for key, effect in effects.items() if effect is Effect.UNMET]
        unmet += [*parsed_options.host_snippet.unmet, *parsed_options.snippet.unmet]
        if restrictions := [labels[key] for key, effect in effects.items() if effect in denying]:
            cause = (
                "the gateway cannot enforce these annotations, which can restrict access; correct them, or "
                f"protect the application in another way and remove them: {', '.join(restrictions)}"
            )
            self.deny_ingress(ingress, RESTRICTION_REASON, cause)
        elif unmet:
            cause = (
                f"the gateway cannot provide these protections; correct or remove them: {', '.join(unmet)}"
            )
            self.deny_ingress(ingress, PROTECTION_REASON, cause)
        if Effect.DENY_HOST in effects.values() or parsed_options.host_snippet.unmet:
            for host in hosts:
                self.denied_hosts.setdefault((namespace_of(ingress), host), ingress)
        if ignored_annotations := [labels[key] for key, effect in effects.items() if effect is Effect.IGNORE]:
            self._add_problem(
                ingress,
                IGNORED_ANNOTATION_REASON,
                f"these annotations are ignored: {', '.join(ignored_annotations)}",
            )
        if names := dict.fromkeys((*parsed_options.host_snippet.ignored, *parsed_options.snippet.ignored)):
            message = f"these directives of snippets are ignored: {', '.join(names)}"
            self._add_problem(ingress, IGNORED_ANNOTATION_REASON, message)
        if parsed_options != options.DEFAULTS and paths > limits.ANNOTATED_PATHS:
            cause = f"it has ingress-nginx annotations and more than {limits.ANNOTATED_PATHS} paths; split it"
            self.deny_ingress(ingress, "Refused", cause)
            self.fail_closed(ingress, hosts if parsed_options.restricts_host_access else ())
            return options.DEFAULTS
        if parsed_options.access.basic:
            self._read_passwords(ingress, parsed_options.access.basic)
        try:
            self.host_options.add(ingress, () if parsed_options.canary else hosts, parsed_options)
        except ValueError as error:
            is_missing = isinstance(error, ingress_hosts.MissingSecret)
            self.deny_ingress(ingress, "SecretNotFound" if is_missing else RESTRICTION_REASON, str(error))
            self.fail_closed(ingress, hosts if parsed_options.restricts_host_access else ())
        return parsed_options

    def _read_passwords(self, ingress: Object, basic_auth: options.BasicAuth) -> None:
        secret = self._secrets.get(ObjectKey(namespace_of(ingress), basic_auth.secret))
        key = password_key(namespace_of(ingress), basic_auth)
        if secret is None:
            self.deny_ingress(ingress, "SecretNotFound", f"Secret {basic_auth.secret} does not exist")
            return
        if key not in self.output.password_hashes:
            try:
                users, self._unusable_users[key] = htpasswd.read(
                    secret.get("data") or {}, is_map=basic_auth.is_map
                )
            except ValueError as error:
                self.deny_ingress(
                    ingress, "InvalidPasswords", f"Secret {basic_auth.secret} is unusable: {error}"
                )
                return
            self.output.password_hashes[key] = users
        if count := self._unusable_users[key]:
            message = f"Secret {basic_auth.secret}: {count} of its users cannot log in, because the hash is"
            self._add_problem(
                ingress, "InvalidPasswords", f"{message} unsupported or too slow; use htpasswd -B"
            )

    def is_denied(self, ingress: Object, host: str) -> bool:
        return key_of(ingress) in self.denied_ingresses or (namespace_of(ingress), host) in self.denied_hosts

    def resolve_backend(
        self, ingress: Object, backend_ref: Object, location: directives.Location, canary_role: str = ""
    ) -> str:
        """Return the name of the backend for an IngressBackend.

        ``canary_role`` is as in ``directives.backend_for_location``.
        """
        if self.is_denied(ingress, location.host):
            return self.output.add_backend(FORBIDDEN)
        options_of_path = location.options
        base_backend = (
            Backend(NO_ENDPOINTS_BACKEND)
            if options_of_path.redirect
            else self._resolve_service_backend(ingress, backend_ref, options_of_path)
        )
        service = backend_ref.get("service") or {}
        port = service.get("port") or {}
        location = msgspec.structs.replace(
            location,
            service=(service.get("name") or "", str(port.get("number") or port.get("name") or "")),
            default_backend=self._default_backend(ingress, options_of_path.default_backend),
        )
        if location.default_backend is None or canary_role or base_backend.external_name:
            return self._backend_variant(ingress, base_backend, location, canary_role)
        # The fallback rule names the backend, so Ingresses with another default backend must not share it.
        base_backend = msgspec.structs.replace(
            base_backend, name=f"{base_backend.name}_{content_hash(location.ingress)}"
        )
        name = self._backend_variant(ingress, base_backend, location, "")
        if name != FORBIDDEN.name:
            lines = tuple(error_pages.fallback_header_rules())
            fallback = msgspec.structs.replace(location.default_backend, lines=lines)
            fallback_opts = msgspec.structs.replace(
                options_of_path, protocol=None, backend_tls=None, error_codes=(), affinity=None
            )
            fallback_name = self._backend_variant(
                ingress, fallback, msgspec.structs.replace(location, options=fallback_opts), ""
            )
            self.fallback_rules[name] = error_pages.fallback_rule(name, fallback_name)
        return name

    def unmatched_path_backend(self, ingress: Object, host: str) -> str:
        """Return the backend for a host's unmatched paths, which its server-snippet may answer."""
        if self.is_denied(ingress, host):
            return self.output.add_backend(FORBIDDEN)
        location = directives.Location("/".join(key_of(ingress)), options.DEFAULTS, host)
        return self._backend_variant(ingress, _NOT_FOUND, location, "")

    def passthrough_backend(self, ingress: Object, backend_ref: Object, opts: options.Options) -> str:
        """Return the backend for TLS connections that are not decrypted, or "" for an ExternalName."""
        base_backend = self._resolve_service_backend(ingress, backend_ref, opts)
        if base_backend.external_name:
            return ""
        return self.output.add_backend(
            Backend(
                f"{base_backend.name}_passthrough", base_backend.endpoints, "tcp", source=base_backend.source
            )
        )

    def _backend_variant(
        self, ingress: Object, base_backend: Backend, location: directives.Location, canary_role: str
    ) -> str:
        scope = (namespace_of(ingress), location.host)
        host_options = self.host_options.options_for(*scope)
        has_host_options = host_options is not directives.NO_HOST_OPTIONS
        is_plain = location.options is options.DEFAULTS and not location.path.startswith(directives.ACME_PATH)
        if is_plain and not canary_role and not has_host_options:
            return self.output.add_backend(base_backend)
        self._annotated_paths[scope] += has_host_options
        try:
            if self._annotated_paths[scope] > limits.ANNOTATED_PATHS:
                raise ValueError(f"annotations for the host apply to at most {limits.ANNOTATED_PATHS} paths")
            location = msgspec.structs.replace(location, host_options=host_options)
            variant = (
                (location.ingress, location.host, location.service, bool(location.pattern), canary_role),
                (base_backend.name, base_backend.lines, location.options is options.DEFAULTS),
                location.path if canary_role else directives.path_variant(location.options, location.path),
            )
            if variant not in self._variants:
                if self.auth_url_hosts is not None:
                    location = auth_urls.restrict(location, scope[0], self.auth_url_hosts, self._services)
                backend = directives.backend_for_location(base_backend, location, self.output, canary_role)
                self._variants[variant] = self.output.add_backend(self._with_tls(ingress, backend, location))
            return self._variants[variant]
        except ValueError as error:
            self._add_problem(
                ingress, RESTRICTION_REASON, f"requests for host {location.host} get 403: {error}"
            )
            return self.output.add_backend(FORBIDDEN)

    def _with_tls(self, ingress: Object, backend: Backend, location: directives.Location) -> Backend:
        try:
            return self.tls.apply(backend, location)
        except ValueError as error:
            self._add_problem(
                ingress, PROTECTION_REASON, f"requests for host {location.host} get 403: {error}"
            )
            return FORBIDDEN

    def _default_backend(self, ingress: Object, name: str) -> Backend | None:
        """As in ingress-nginx, the default-backend annotation means the first port of a Service."""
        if not name:
            return None
        service = self._services.get(ObjectKey(namespace_of(ingress), name)) or {}
        first_port: Object = next(iter((service.get("spec") or {}).get("ports") or ()), {})
        backend_ref = {"service": {"name": name, "port": {"number": first_port.get("port")}}}
        resolved_backend = self._resolve_service_backend(ingress, backend_ref, options.DEFAULTS)
        if resolved_backend.external_name:
            self._add_problem(ingress, "Unsupported", f"the default-backend {name} is of type ExternalName")
        return (
            None
            if resolved_backend.name == NO_ENDPOINTS_BACKEND or resolved_backend.external_name
            else resolved_backend
        )

    def _resolve_service_backend(
        self, ingress: Object, backend_ref: Object, opts: options.Options
    ) -> Backend:
        empty_backend = self.output.backends.setdefault(NO_ENDPOINTS_BACKEND, Backend(NO_ENDPOINTS_BACKEND))
        if not backend_ref.get("service"):
            self._add_problem(ingress, "Unsupported", "a backend must be a Service, not a resource")
            return empty_backend
        key = ObjectKey(namespace_of(ingress), backend_ref["service"]["name"])
        service = self._services.get(key)
        if service is None:
            self._add_problem(ingress, "ServiceNotFound", f"Service {key.name} does not exist")
            return empty_backend
        spec, port_ref = service.get("spec") or {}, backend_ref["service"].get("port") or {}
        port = self._service_backends.find_port(service, port_ref)
        is_external = spec.get("type") == "ExternalName"
        if is_external and key_of(ingress) not in self.external_name_ingresses:
            message = (
                f"Service {key.name} is of type ExternalName, which needs its target in "
                "gateway.external_name_hosts, or gateway.external_names: true"
            )
            self._add_problem(ingress, "Unsupported", message)
            return empty_backend
        if is_external and port is None and port_ref.get("number"):
            port = {"port": port_ref["number"]}  # Such a Service need not list its ports.
        if port is None:
            name = port_ref.get("name") or port_ref.get("number")
            self._add_problem(ingress, "PortNotFound", f"Service {key.name} has no TCP port {name}")
            return empty_backend
        resolved_backend = self._service_backends.backend(service, port)
        if is_external:
            return (
                self._external_name_backend(
                    ingress, resolved_backend, str(spec.get("externalName") or ""), port
                )
                or empty_backend
            )
        if opts.service_upstream and spec.get("clusterIP") not in (None, "", "None"):
            address = (Endpoint(spec["clusterIP"], port["port"]),)
            return msgspec.structs.replace(
                resolved_backend, name=f"{resolved_backend.name}_upstream", endpoints=address, source=None
            )
        return resolved_backend

    def _external_name_backend(
        self, ingress: Object, base_backend: Backend, name: str, port: Object
    ) -> Backend | None:
        host = name.lower().removesuffix(".")
        if "*" in host or not host_names.is_valid_hostname(host):
            self._add_problem(ingress, "Unsupported", f"the externalName {name[:300]!r} is not a hostname")
            return None
        if self.external_name_hosts is not None and not host_names.is_listed(host, self.external_name_hosts):
            message = f"the externalName {host} is not listed in the setting gateway.external_name_hosts"
            self._add_problem(ingress, "Unsupported", message)
            return None
        target = port.get("targetPort")
        lines = tuple(
            outbound.destination_rules(host, target if isinstance(target, int) and target else port["port"])
        )
        return Backend(
            f"{base_backend.name}_{content_hash(lines)}", (), base_backend.protocol, lines, external_name=host
        )
