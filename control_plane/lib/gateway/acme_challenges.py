"""Recognizes the paths with which cert-manager answers ACME's HTTP-01 challenges; pure.

Such a path is served in front of its host's other routing. As an ordinary rule it would make the host more
specific than the wildcard, alias or route that serves it, which would get no requests during each renewal.

Source: github.com/cert-manager/cert-manager 1.21, pkg/issuer/acme/http/{ingress,httproute,service}.go.
"""

import re
from collections.abc import Iterator

from control_plane.api.meta import Object
from control_plane.lib.gateway import hosts
from control_plane.lib.gateway.nginx.directives import ACME_PATH

_PATH = re.compile(rf"{re.escape(ACME_PATH)}/[A-Za-z0-9_-]{{1,255}}")
_SERVICE_PREFIX = "cm-acme-http-solver-"


def _is_challenge(host: str, path: str, service: Object) -> bool:
    return (
        _PATH.fullmatch(path) is not None
        and str(service.get("name")).startswith(_SERVICE_PREFIX)
        and "*" not in host
        and hosts.is_valid_hostname(host)
    )


def _paths(rule: Object) -> list[Object]:
    return (rule.get("http") or {}).get("paths") or []


def _is_challenge_path(rule: Object, path: Object) -> bool:
    service = (path.get("backend") or {}).get("service") or {}
    return _is_challenge(rule.get("host") or "*", path.get("path") or "", service)


def _has_only_challenges(rule: Object) -> bool:
    return bool(_paths(rule)) and all(_is_challenge_path(rule, path) for path in _paths(rule))


def is_challenge_rule(ingress: Object, rule: Object) -> bool:
    """Whether a rule can serve nothing but challenges. A default backend may serve its host's other paths."""
    return _has_only_challenges(rule) and not ingress["spec"].get("defaultBackend")


def challenge_paths(ingress: Object) -> Iterator[tuple[str, Object]]:
    """Yields each host and path. cert-manager creates an Ingress for it, or adds it to the application's."""
    for rule in (ingress.get("spec") or {}).get("rules") or ():
        yield from ((rule["host"], path) for path in _paths(rule) if _is_challenge_path(rule, path))


def without_challenges(ingress: Object) -> Object | None:
    """Returns the rest of an Ingress that has challenges, if that serves anything."""
    spec = ingress["spec"]
    remaining = [rule for rule in spec["rules"] if not _has_only_challenges(rule)]
    if not remaining and spec.get("defaultBackend"):
        remaining = spec["rules"]  # Without any rule, the default backend would serve all unknown hosts.
    rules = [
        {**rule, "http": {"paths": [path for path in _paths(rule) if not _is_challenge_path(rule, path)]}}
        for rule in remaining
    ]
    return {**ingress, "spec": {**spec, "rules": rules}} if rules else None


def is_challenge_route(route: Object) -> bool:
    match route["spec"]:
        case {
            "hostnames": [str(host)],
            "rules": [
                {
                    "matches": [{"path": {"type": "Exact", "value": str(path)}, **conditions}],
                    "backendRefs": [service],
                }
            ],
        }:
            return not conditions and _is_challenge(host, path, service)
    return False
