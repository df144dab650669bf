"""Compiles Ingresses into the routing model.

The older Ingress wins a conflict over a path. A host belongs to the namespace of its oldest Ingress, which
decides its default backend and, before any other, its certificate. ``host_ownership`` can keep all other
namespaces off it.

Source: k8s.io/api/networking/v1, and ingress-nginx for unspecified behaviour: requests never fall back to the
paths of a less specific host, ``ImplementationSpecific`` means ``Prefix``, and hosts with a ``tls`` entry
redirect to HTTPS.
"""

import contextlib
import logging
from collections.abc import Iterable, Iterator

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of, name_of, namespace_of, uid_of
from control_plane.lib.gateway import (
    acme_challenges,
    closed_paths,
    ingress_backends,
    ingress_classes,
    ingress_passthrough,
    ingress_paths,
    ingress_selection,
    ingress_tls,
    limits,
)
from control_plane.lib.gateway import hosts as host_names
from control_plane.lib.gateway.host_ownership import HostUse, refusal_message
from control_plane.lib.gateway.ingress_backends import RESTRICTION_REASON
from control_plane.lib.gateway.ingress_selection import Cluster as Cluster
from control_plane.lib.gateway.ingress_selection import all_secrets as all_secrets
from control_plane.lib.gateway.ingress_selection import (
    host_paths,
    rule_hosts,
)
from control_plane.lib.gateway.ingress_selection import ingress_class_name as ingress_class_name
from control_plane.lib.gateway.ingress_selection import managed_ingresses as managed_ingresses
from control_plane.lib.gateway.model import (
    ANY,
    FORBIDDEN,
    Challenge,
    Fault,
    Plan,
    Route,
    Site,
    certificate_name,
)
from control_plane.lib.gateway.nginx import directives, options

log = logging.getLogger(__name__)

CONTROLLER = ingress_classes.CONTROLLER
CLASS = "kubeforge"
NGINX = "nginx"
ALSO_SERVES = ingress_classes.ALSO_SERVES


def _path_key(ingress: Object, host: str, path: Object) -> tuple[str, ...]:
    """What a canary and its main Ingress have in common."""
    return namespace_of(ingress), host, str(path.get("path") or "/"), str(path.get("pathType"))


def compile_ingresses(cluster: Cluster) -> Plan:
    """Compiles all Ingresses. If some fail unexpectedly, it starts over with those rejected."""
    cluster, conflicts = ingress_selection.drop_refused_rules(cluster)
    cluster, errors = ingress_selection.apply_budget(cluster)
    while True:
        error_count = len(errors)
        compiled_plan = _Planner(cluster, errors).build_plan()
        if len(errors) == error_count:
            faults = (*conflicts, *compiled_plan.faults, *errors.values())
            return msgspec.structs.replace(compiled_plan, faults=faults)


class _Planner:
    def __init__(self, cluster: Cluster, errors: dict[ObjectKey, Fault]) -> None:
        self._cluster = cluster
        self._compile_errors = errors
        self._rejected_ingresses: set[ObjectKey] = set()
        self._problems: list[Fault] = []
        self._backend_builder = ingress_backends.Backends(
            cluster.services, cluster.secrets, cluster.slices_of, self._problems
        )
        self._output = self._backend_builder.output
        self._certificate_selector = ingress_tls.Certificates(cluster.secrets, self._problems)
        self._class_settings = ingress_classes.read(cluster.classes)
        self._backend_builder.host_options.shared_client_cas = self._class_settings.shared_client_cas
        self._backend_builder.auth_url_hosts = self._class_settings.auth_url_hosts
        self._backend_builder.external_name_hosts = self._class_settings.external_name_hosts
        if self._class_settings.default_certificate:
            self._certificate_selector.set_default_certificate(self._class_settings.default_certificate)
        self._passthrough_by_host: dict[str, str] = {}
        self._unmatched_path_backends: dict[str, str] = {}
        """By host, the backend that applies its server-snippet to paths without a route."""
        self._routes: dict[str, dict[tuple[str, bool], Route]] = {}
        self._default_backends: dict[str, dict[str, str]] = {}
        """The default backends by host and namespace, the oldest first."""
        self._app_root_routes: dict[str, Route] = {}
        self._host_by_alias: dict[str, str] = {}
        self._host_owners: dict[str, str] = {}
        """By host, the namespace of its oldest Ingress."""
        self._canaries: dict[tuple[str, ...], tuple[Object, options.Options, Object]] = {}
        self._canary_rules: list[str] = []
        self._challenges: list[Challenge] = []
        self._path_reader = ingress_paths.PathReader(self._backend_builder, self._problems)

    def build_plan(self) -> Plan:
        admitted_ingresses = []
        for ingress in managed_ingresses(self._cluster.ingresses, self._cluster.classes):
            with self._isolate_errors(ingress):
                if exceeded_limit := ingress_selection.exceeded_limit(ingress):
                    self._add_problem(ingress, "Refused", f"not served: it has more than {exceeded_limit}")
                if (
                    exceeded_limit
                    or key_of(ingress) in self._compile_errors
                    or uid_of(ingress) in self._cluster.rejected
                ):
                    opts = self._prepare_rejected(ingress)
                else:
                    opts = self._read_options(ingress)
                if opts is not None and not opts.canary:
                    admitted_ingresses.append((ingress, opts))
                if opts is None or not opts.canary:
                    self._certificate_selector.https_redirect_hosts |= ingress_tls.redirected_hosts(ingress)
        admitted_ingresses = list(self._separate_challenges(admitted_ingresses))
        self._passthrough_by_host = ingress_passthrough.backends_by_host(
            admitted_ingresses, self._backend_builder
        )
        for step in (self._add_ingress, self._add_host_options):
            for ingress, opts in admitted_ingresses:
                with self._isolate_errors(ingress):
                    step(ingress, opts)
        for (_, host, path, _), (ingress, _, _) in self._canaries.items():
            message = f"the canary is not used: no other Ingress in its namespace serves {host}{path[:60]}"
            self._add_problem(ingress, "Conflict", f"{message} with the same pathType")
        owners = {
            **self._host_owners,
            **{alias: self._host_owners[host] for alias, host in self._host_by_alias.items()},
        }
        self._certificate_selector.assign_certificates(owners)
        default = self._certificate_selector.default_secret_key
        header_bytes = max((opts.header_bytes for _, opts in admitted_ingresses), default=0)
        sites = {site.host: site for site in self._build_sites()}
        self._path_reader.report_short_paths(sites.values())
        for alias, host in self._host_by_alias.items():
            if host in sites:
                sites[alias] = msgspec.structs.replace(sites[host], host=alias, alias_of=host)
        certificates = self._backend_builder.tls.certificates | {
            item.name: item for item in self._certificate_selector
        }
        client_cas = {ca.name: ca for ca in self._backend_builder.host_options.client_cas.values()}
        return Plan(
            tuple(sorted(sites.values(), key=lambda site: site.host)),
            tuple(sorted(self._output.backends.values(), key=lambda item: item.name)),
            tuple(certificates.values()),
            tuple(self._problems),
            authorities=tuple((client_cas | self._backend_builder.tls.authorities).values()),
            canaries=(*self._canary_rules, *self._backend_builder.fallback_rules.values()),
            default_certificate=certificate_name(default) if default else "",
            header_bytes=min(header_bytes, limits.REQUESTED_HEADER_BYTES),
            files=self._output.files,
            passwords=self._output.password_hashes,
            catch_all_namespace=_catch_all_namespace(ingress for ingress, _ in admitted_ingresses),
            challenges=tuple(self._challenges),
        )

    @contextlib.contextmanager
    def _isolate_errors(self, ingress: Object) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # One Ingress must not stop those of other namespaces.
            log.debug("Ingress %s cannot be compiled", key_of(ingress), exc_info=True)
            problem = Fault(ingress, "Refused", f"the Ingress cannot be compiled: {error!r}")
            self._compile_errors.setdefault(key_of(ingress), problem)

    def _add_problem(self, ingress: Object, reason: str, message: str) -> None:
        self._problems.append(Fault(ingress, reason, message))

    def _build_sites(self) -> Iterator[Site]:
        """Yields the sites. Unmatched paths use a default backend of the host's namespace."""
        catch_all = self._default_backends.get(ANY, {})
        for host in sorted({ANY, *self._routes}):
            routes = dict(self._routes.get(host, {}))
            owner = next(iter(catch_all), "") if host == ANY else self._host_owners[host]
            default = (
                self._default_backends.get(host, {}).get(owner)
                or catch_all.get(owner)
                or self._unmatched_path_backends.get(host)
            )
            if default and ("/", True) not in routes:
                routes["/", True] = Route("/", True, default)
            # Only patterns can match every encoding of a restricted path that has special characters.
            has_regex = host in self._backend_builder.host_options.rewriting_hosts or any(
                route.pattern or ("%" in route.path and self._output.backends[route.backend].is_guarded)
                for route in routes.values()
            )
            if host in self._app_root_routes:
                routes["/", False] = self._app_root_routes[host]
            # A site without routes keeps its requests from another namespace's default backend.
            if routes or catch_all:
                sorted_routes = tuple(sorted(routes.values(), key=_route_sort_key))
                client_ca = self._backend_builder.host_options.client_cas.get(host)
                yield Site(
                    host,
                    sorted_routes,
                    host in self._certificate_selector.https_redirect_hosts,
                    has_regex,
                    client_ca.name if client_ca else "",
                    self._passthrough_by_host.get(host, ""),
                )

    def _uses_nginx_semantics(self, ingress: Object) -> bool:
        return (
            ingress_class_name(ingress) == NGINX
            or ingress_class_name(ingress) in self._class_settings.replaced
        )

    def _read_options(self, ingress: Object) -> options.Options:
        """Read the annotations, and record those that affect other Ingresses."""
        all_paths, hosts = list(host_paths(ingress)), rule_hosts(ingress)
        if ingress_class_name(ingress) in self._class_settings.external_names:
            self._backend_builder.external_name_ingresses.add(key_of(ingress))
        opts = self._backend_builder.read_annotations(ingress, hosts, max(len(all_paths), len(hosts)))
        for host, path in all_paths:
            if opts.canary:
                canary = (ingress, opts, path)
                if self._canaries.setdefault(_path_key(ingress, host, path), canary) is not canary:
                    self._add_problem(ingress, "Conflict", f"a path of host {host} already has a canary")
            elif ingress_paths.needs_regex(opts, path):
                self._path_reader.regex_hosts.add((namespace_of(ingress), host))
        if opts.canary and (ingress.get("spec") or {}).get("defaultBackend"):
            self._add_problem(ingress, "Unsupported", "the defaultBackend of a canary is ignored")
        return opts

    def _prepare_rejected(self, ingress: Object) -> options.Options | None:
        """Marks a protected Ingress as closed and returns its options. Any other is left out."""
        protection = closed_paths.protection_of(ingress)
        if protection.chosen.canary or not protection.restricts_paths:
            return None
        self._rejected_ingresses.add(key_of(ingress))
        self._backend_builder.fail_closed(ingress, rule_hosts(ingress) if protection.restricts_hosts else ())
        for host, path in host_paths(ingress):
            if ingress_paths.needs_regex(protection.chosen, path):
                self._path_reader.regex_hosts.add((namespace_of(ingress), host))
        return msgspec.structs.replace(protection.chosen, app_root="", www_redirect=False, header_bytes=0)

    def _separate_challenges(
        self, ingresses: Iterable[tuple[Object, options.Options]]
    ) -> Iterator[tuple[Object, options.Options]]:
        """Adds the ACME challenges, and yields what remains of the Ingresses."""
        for ingress, opts in ingresses:
            rest: Object | None = ingress
            with self._isolate_errors(ingress):
                challenges = list(acme_challenges.challenge_paths(ingress))
                for host, path in challenges:
                    # Rewrites, redirects and protocols are meant for the application, not for the solver.
                    solver_opts = msgspec.structs.replace(options.DEFAULTS, access=opts.access)
                    location = directives.Location("/".join(key_of(ingress)), solver_opts, host, path["path"])
                    backend = self._backend_builder.resolve_backend(ingress, path["backend"], location)
                    self._challenges.append(Challenge(host, path["path"], backend))
                if challenges:
                    rest = acme_challenges.without_challenges(ingress)
            if rest is not None:
                yield rest, opts

    def _add_ingress(self, ingress: Object, opts: options.Options) -> None:
        spec, name = ingress.get("spec") or {}, "/".join(key_of(ingress))
        hosts = host_names.filter_valid_hosts(rule_hosts(ingress), ingress, self._problems)
        for host in hosts:
            self._routes.setdefault(host, {})
            self._host_owners.setdefault(host, namespace_of(ingress))
            denying_ingress = self._backend_builder.denied_hosts.get((namespace_of(ingress), host))
            if denying_ingress is not None and key_of(ingress) not in self._backend_builder.denied_ingresses:
                message = (
                    f"requests for host {host} get 403: Ingress {name_of(denying_ingress)} restricts the host"
                )
                self._add_problem(ingress, RESTRICTION_REASON, message)
        for host, path in host_paths(ingress):
            if host in self._routes:
                self._add_path(
                    ingress, path, directives.Location(name, opts, host, str(path.get("path") or "/"))
                )
        for host in (hosts or [ANY]) if spec.get("defaultBackend") else ():
            if host != ANY and self._host_owners[host] != namespace_of(ingress):
                message = f"the defaultBackend is not used for host {host}: another namespace had it first"
                self._add_problem(ingress, "Conflict", message)
                continue
            target = self._backend_builder.resolve_backend(
                ingress, spec["defaultBackend"], directives.Location(name, opts, host)
            )
            self._default_backends.setdefault(host, {}).setdefault(namespace_of(ingress), target)
        if key_of(ingress) not in self._rejected_ingresses:
            named_hosts = [host for host in hosts if host != ANY]
            self._certificate_selector.add(ingress, named_hosts)
        for host in (host for host in hosts if self._host_owners[host] == namespace_of(ingress)):
            if opts.host_snippet.steps:
                self._unmatched_path_backends[host] = self._backend_builder.unmatched_path_backend(
                    ingress, host
                )

    def _add_host_options(self, ingress: Object, opts: options.Options) -> None:
        """Apply app-root, server-alias and from-to-www-redirect. The hosts of rules take precedence."""
        if not (opts.app_root or opts.aliases or opts.www_redirect):
            return
        aliases = host_names.filter_valid_hosts(opts.aliases, ingress, self._problems)
        for host in rule_hosts(ingress):
            if self._host_owners.get(host) != namespace_of(ingress):
                message = f"annotations for the whole host {host} are ignored: another namespace had it first"
                self._add_problem(ingress, "Conflict", message)
                continue
            if opts.app_root:
                target = directives.redirect_backend(302, f"$scheme://$http_host{opts.app_root}")
                self._app_root_routes.setdefault(host, Route("/", False, self._output.add_backend(target)))
            while aliases:
                if self._reserve_alias(ingress, host, alias := aliases.pop()):
                    self._host_by_alias[alias] = host
            www_alias = host_names.www_counterpart(host)
            if opts.www_redirect and "*" not in host and self._reserve_alias(ingress, host, www_alias):
                target = directives.redirect_backend(308, f"$scheme://{host}$request_uri")
                self._host_owners[www_alias] = namespace_of(ingress)
                self._routes[www_alias] = {("/", True): Route("/", True, self._output.add_backend(target))}

    def _reserve_alias(self, ingress: Object, host: str, alias: str) -> bool:
        if HostUse(namespace_of(ingress), alias) in self._cluster.refused_hosts:
            self._add_problem(ingress, "HostConflict", refusal_message([alias]))
            return False
        if alias == ANY or alias in self._routes or alias in self._host_by_alias:
            self._add_problem(
                ingress, "Conflict", f"host {alias} is already served, so it does not lead to {host}"
            )
            return False
        self._certificate_selector.share_with_alias(host, alias)
        return True

    def _add_path(self, ingress: Object, path: Object, location: directives.Location) -> None:
        route = self._path_reader.route_for_path(
            ingress,
            path,
            location,
            is_rejected=key_of(ingress) in self._rejected_ingresses,
            is_nginx=self._uses_nginx_semantics(ingress),
        )
        if route is None:
            return
        routes = self._routes[location.host]
        if (route.path, route.is_prefix) in routes:
            message = f"host {location.host} already has path {path.get('path')}"
            self._add_problem(ingress, "Conflict", f"{message}, and the existing rule takes precedence")
            return
        target = route.backend or self._resolve_path_backend(
            ingress, path, msgspec.structs.replace(location, pattern=route.pattern)
        )
        routes[route.path, route.is_prefix] = msgspec.structs.replace(route, backend=target)

    def _resolve_path_backend(self, ingress: Object, path: Object, location: directives.Location) -> str:
        """Return the backend of a path, and add its canary, which inherits the path's annotations."""
        backend_ref = path.get("backend") or {}
        canary_ingress, opts, canary_path = self._canaries.pop(
            _path_key(ingress, location.host, path), ({}, options.DEFAULTS, {})
        )
        if not opts.canary:
            return self._backend_builder.resolve_backend(ingress, backend_ref, location)
        inherited_options = (
            location.options.snippet,
            location.options.host_snippet,
            location.options.client_tls,
        )
        has_own_restrictions = (opts.access and opts.access != location.options.access) or (
            (opts.snippet.restricts_access or opts.restricts_host_access)
            and (opts.snippet, opts.host_snippet, opts.client_tls) != inherited_options
        )
        has_own_protections = opts.rate_limits not in (None, location.options.rate_limits) or (
            opts.needs_backend_tls and opts.backend_tls != location.options.backend_tls
        )
        if (
            self._backend_builder.is_denied(canary_ingress, location.host)
            or has_own_restrictions
            or has_own_protections
        ):
            message = (
                "the canary is not used: it needs the same access restrictions and other protections as "
                f"Ingress {name_of(ingress)}"
            )
            self._add_problem(canary_ingress, RESTRICTION_REASON, message)
            return self._backend_builder.resolve_backend(ingress, backend_ref, location)
        main_backend = self._backend_builder.resolve_backend(ingress, backend_ref, location, "never")
        if main_backend != FORBIDDEN.name:
            affinity = location.options.affinity or opts.affinity
            sticky_options = msgspec.structs.replace(location.options, affinity=affinity)
            location = msgspec.structs.replace(location, options=sticky_options)
            canary = self._backend_builder.resolve_backend(
                canary_ingress, canary_path.get("backend") or {}, location, "always"
            )
            self._canary_rules += directives.canary_rules(
                opts.canary, affinity, main_backend, canary, self._output
            )
        return main_backend


def _catch_all_namespace(ingresses: Iterable[Object]) -> str:
    namespaces = {namespace_of(ingress) for ingress in ingresses if ANY in (rule_hosts(ingress) or [ANY])}
    return namespaces.pop() if len(namespaces) == 1 else ""


def _route_sort_key(route: Route) -> tuple[bool, int, str]:
    return (route.is_prefix, -len(route.path), route.path)
