"""Finds the `auth-url` annotations and ExternalName backends that leave their namespace. No I/O."""

from collections.abc import Collection

from control_plane.api.meta import ObjectKey, annotations_of, key_of, namespace_of
from control_plane.lib.gateway import auth_urls, hosts, ingress_selection
from control_plane.lib.gateway.nginx import directives, options
from kubeforge.config.gateway import GatewaySettings
from kubeforge.protections.model import Findings, Routes


def check_auth_urls(routes: Routes, settings: GatewaySettings, findings: Findings) -> None:
    allowed, needed = frozenset(settings.auth_url_hosts), set[str]()
    for item in routes.served_ingresses(settings):
        namespace, name = key_of(item)
        opts, _ = options.parse(annotations_of(item), namespace)
        if opts.canary or not (auth := opts.access.external):
            continue
        for host in sorted({auth.url.host or host for host in ingress_selection.rule_hosts(item) or [""]}):
            try:
                auth_urls.restrict(directives.Location("", opts, host), namespace, allowed, routes.services)
            except auth_urls.MissingService:
                continue  # It does not work now either.
            except ValueError:
                if "*" not in host and hosts.is_valid_hostname(host):
                    needed.add(host)
                    findings.problems.append(
                        f"Ingress {namespace}/{name} would return 403, because its auth-url names {host}"
                    )
    if needed:
        findings.allow_in_gateway("auth_url_hosts", sorted(allowed | needed))


def check_external_names(
    routes: Routes, settings: GatewaySettings, classes: Collection[str], findings: Findings
) -> None:
    """`classes` are those whose Ingresses can use any ExternalName Service now."""
    allowed, needed = frozenset(settings.external_name_hosts), set[str]()
    for item in routes.served_ingresses(settings):
        if ingress_selection.ingress_class_name(item) not in classes:
            continue
        backends = [path.get("backend") for _, path in ingress_selection.host_paths(item)]
        backends.append((item.get("spec") or {}).get("defaultBackend"))
        for name in sorted(
            {backend["service"]["name"] for backend in backends if backend and backend.get("service")}
        ):
            spec = routes.services.get(ObjectKey(namespace_of(item), name), {}).get("spec") or {}
            host = str(spec.get("externalName") or "").lower().removesuffix(".")
            is_served = (
                spec.get("type") == "ExternalName" and "*" not in host and hosts.is_valid_hostname(host)
            )
            if is_served and not hosts.is_listed(host, allowed):
                needed.add(host)
                findings.problems.append(
                    f"Ingress {'/'.join(key_of(item))} would return 503, because its Service {name} is an "
                    f"ExternalName for {host}"
                )
    if needed:
        findings.allow_in_gateway("external_name_hosts", sorted(allowed | needed))
