"""Applies ``ssl-passthrough``; pure. An Ingress that cannot have it fails closed, and is never decrypted."""

from collections.abc import Sequence

from control_plane.api.meta import Object, key_of, namespace_of
from control_plane.lib.gateway.ingress_backends import PROTECTION_REASON, Backends
from control_plane.lib.gateway.ingress_selection import host_paths, rule_hosts
from control_plane.lib.gateway.nginx.options import Options


def backends_by_host(ingresses: Sequence[tuple[Object, Options]], backends: Backends) -> dict[str, str]:
    """As in ingress-nginx, the backend of the path / gets all TLS connections for the host."""
    if not any(opts.passthrough for _, opts in ingresses):
        return {}
    owners, restricted, found = dict[str, str](), set[str](), dict[str, str]()
    for ingress, opts in ingresses:
        for host in rule_hosts(ingress):
            is_owner = owners.setdefault(host, namespace_of(ingress)) == namespace_of(ingress)
            if is_owner and (opts.restricts_path_access or backends.is_denied(ingress, host)):
                restricted.add(host)
    unmet: list[tuple[Object, str, str]] = []
    for ingress, opts in ingresses:
        if not opts.passthrough or key_of(ingress) in backends.denied_ingresses:
            continue
        roots = {
            host: path.get("backend")
            for host, path in host_paths(ingress)
            if (path.get("path") or "/") == "/"
        }
        for host in rule_hosts(ingress):
            reference = roots.get(host) or (ingress.get("spec") or {}).get("defaultBackend")
            if host in restricted:
                unmet.append((ingress, host, "it would bypass the host's access restrictions"))
            elif "*" in host or owners[host] != namespace_of(ingress):
                unmet.append((ingress, host, "it needs an exact host of this namespace"))
            elif reference and (backend := backends.passthrough_backend(ingress, reference, opts)):
                found.setdefault(host, backend)
            else:
                unmet.append((ingress, host, "it needs the path /, with pods as its backend"))
    for ingress, host, reason in unmet:
        # Where another Ingress passes the host through, this one's paths are not decrypted either.
        if host not in found and key_of(ingress) not in backends.denied_ingresses:
            cause = f"ssl-passthrough is not possible for host {host}: {reason}"
            backends.deny_ingress(ingress, PROTECTION_REASON, cause)
    return found
