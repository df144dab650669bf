"""Classifies the annotations that other ingress controllers read from an Ingress.

This applies to all that ``nginx.options`` has not read. Ignoring one that restricts access would publish an
application, so such an Ingress fails closed, as does one that asks for any other protection. ``RULES``
matches words instead of listing every name, because the controllers keep adding annotations and a false match
is safer than a missed one.

Source: the annotation references of ingress-nginx, NGINX Ingress Controller, APISIX and the other controllers
in ``CONTROLLERS``.
"""

import enum
import fnmatch
import functools
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple


class Effect(enum.Enum):
    """What the gateway does about an annotation."""

    IGNORE = enum.auto()
    """The Ingress is served and gets an Event."""
    UNMET = enum.auto()
    """It asks for another protection than an access restriction. Requests for the Ingress get 403."""
    DENY = enum.auto()
    """Requests for the Ingress get 403."""
    DENY_HOST = enum.auto()
    """As ``DENY``, and also for the same hosts in the namespace's other Ingresses."""


def _is_off(value: str) -> bool:
    return value in ("", "false", "off", "none")


def _is_unlimited(value: str) -> bool:
    return value == "0" or _is_off(value)


def _is_plain_protocol(value: str) -> bool:
    return not any(word in value for word in ("https", "grpcs", "wss", "ssl", "tls", "auto"))


def has_cookie_flags(value: str) -> bool:
    """Whether a cookie's path or domain is rewritten in order to append a protective attribute."""
    return any(word in value.lower() for word in ("secure", "httponly", "samesite"))


def _split_comma_list(value: str) -> set[str]:
    return {item.strip() for item in value.split(",")}


def _allows_everyone(value: str) -> bool:
    """cert-manager sets ``0.0.0.0/0,::/0`` on the Ingresses of its HTTP-01 solver."""
    return not value or "0.0.0.0/0" in _split_comma_list(value)


def _are_public_entry_points(value: str) -> bool:
    return _split_comma_list(value) <= {"", "web", "websecure", "http", "https"}


class Rule(NamedTuple):
    """Assigns an effect to matching annotations.

    ``names`` has space-separated glob patterns for the part after the slash. ``prefix`` is a glob pattern for
    the part before it, or empty for all ``CONTROLLERS``. ``is_open`` returns whether a value restricts
    nothing.
    """

    effect: Effect
    names: str
    prefix: str = ""
    is_open: Callable[[str], bool] = _is_off


#: Annotation prefixes of ingress controllers, including their subdomains.
CONTROLLERS: Final = (
    "ingress.kubernetes.io",  # ingress-nginx, Traefik, AWS ALB, Azure Application Gateway and others
    "nginx.org",
    "nginx.com",
    "f5.com",
    "haproxy.org",
    "haproxy.com",
    "haproxy-ingress.github.io",
    "router.openshift.io",
    "traefik.io",
    "konghq.com",
    "apisix.apache.org",
    "projectcontour.io",
    "contour.heptio.com",
    "ingress.cilium.io",
    "ingress.pomerium.io",
    "ingress.citrix.com",
    "ingress.appscode.com",
    "ingress.bluemix.net",
    "ingress.gcp.kubernetes.io",
    "networking.gke.io",
    "getambassador.io",
    "higress.io",
    "ngrok.com",
)

#: The first rule that matches an annotation decides. Names are compared in lower case, with ``-`` for ``_``.
RULES: Final = (
    # Exemptions, which only look like restrictions.
    Rule(Effect.IGNORE, "*limit-whitelist *limit-allowlist *limit-ignored-cidrs"),
    Rule(Effect.IGNORE, "auth-cache-* auth-keepalive*", "nginx.ingress.kubernetes.io"),
    Rule(Effect.IGNORE, "allow-public-unauth*", "ingress.pomerium.io"),
    # Client certificates and server snippets apply to a whole host.
    Rule(Effect.DENY_HOST, "auth-tls-* *client-ca* mutual-authentication *mtls* *tls.options"),
    Rule(Effect.DENY_HOST, "server-snippet*"),
    # IP allow and deny lists.
    Rule(Effect.DENY, "*whitelist* *white-list* *allowlist* *allow-list*", is_open=_allows_everyone),
    Rule(Effect.DENY, "inbound-cidrs", is_open=_allows_everyone),
    Rule(Effect.DENY, "*blacklist* *black-list* *denylist* *deny-list* *blocklist* *source-range*"),
    Rule(Effect.DENY, "security-group* *acl* *-block-* block-* http-allow-methods"),
    # Authentication.
    Rule(Effect.DENY, "*auth* *jwt* *oidc* *saml* *csrf* satisfy"),
    # Raw configuration and plugins, which can contain any restriction.
    Rule(Effect.DENY, "*snippet* config-backend* config-frontend* *middlewares *plugin* policies policy"),
    Rule(Effect.DENY, "traffic-policy modules cr-backend backend-rule frontend-rule"),
    Rule(Effect.DENY, "skipper-filter skipper-predicate skipper-routes", "zalando.org"),
    Rule(Effect.DENY, "config", "getambassador.io"),
    Rule(Effect.DENY, "allow*", "ingress.pomerium.io"),
    # Web application firewalls.
    Rule(Effect.DENY, "*waf* *modsecurity* *owasp* app-protect*"),
    # Conditions that a request has to meet.
    Rule(Effect.DENY, "conditions.* methods headers.*"),
    # Listeners on a private network.
    Rule(Effect.DENY, "scheme", "alb.ingress.kubernetes.io", lambda value: value != "internal"),
    Rule(Effect.DENY, "use-private-ip"),
    Rule(Effect.DENY, "*entrypoints", is_open=_are_public_entry_points),
    # ingress-nginx with a custom --annotations-prefix.
    Rule(Effect.DENY_HOST, "auth-tls-secret server-snippet", "*"),
    Rule(Effect.DENY, "auth-type auth-url denylist-source-range configuration-snippet", "*"),
    Rule(Effect.DENY, "whitelist-source-range allowlist-source-range", "*", _allows_everyone),
    # Rate limits. The options of a limit only matter if they are invalid.
    Rule(Effect.UNMET, "limit-burst-multiplier", is_open=lambda value: not value or value.isdecimal()),
    Rule(Effect.UNMET, "*rate-limit* *ratelimit* limit-* *-limit-connections", is_open=_is_unlimited),
    # TLS versions and ciphers, and TLS to the backend.
    Rule(Effect.IGNORE, "ssl-prefer-server-ciphers"),
    Rule(
        Effect.UNMET, "*cipher* *ssl-protocols *tls-protocols *tls-version* tls-min* ssl-policy ssl-options*"
    ),
    Rule(Effect.UNMET, "proxy-ssl-* *ssl-verify* tls-verify* secure-* server-ssl server-ca ssl-services"),
    Rule(Effect.UNMET, "ca-certificates* *root-certificate* *serverstransport upstream-protocol.tls"),
    Rule(Effect.UNMET, "*ssl-passthrough tls-passthrough force-ssl-redirect"),
    Rule(
        Effect.UNMET, "backend-protocol *serversscheme upstream-scheme protocol", is_open=_is_plain_protocol
    ),
    # Headers and cookie attributes that protect browsers.
    Rule(Effect.UNMET, "*hsts* frame-deny content-security-policy content-type-nosniff allowed-hosts"),
    Rule(Effect.UNMET, "proxy-cookie-*", is_open=lambda value: not has_cookie_flags(value)),
    # Everything else that belongs to an ingress controller.
    Rule(Effect.IGNORE, "*"),
    Rule(Effect.IGNORE, "skipper-*", "zalando.org"),
    Rule(Effect.IGNORE, "ingress.allow-http ingress.*-static-ip-name", "kubernetes.io"),
)


def classify(annotations: Mapping[str, str]) -> dict[str, Effect]:
    """The effect of each annotation that belongs to another ingress controller, sorted by key."""
    effects = {key: _annotation_effect(key, value) for key, value in sorted(annotations.items())}
    return {key: effect for key, effect in effects.items() if effect is not None}


def _annotation_effect(key: str, value: str) -> Effect | None:
    rule = _find_rule(key)
    if rule is None:
        return None
    return Effect.IGNORE if rule.is_open(value.strip().lower()) else rule.effect


@functools.lru_cache(maxsize=4096)
def _find_rule(key: str) -> Rule | None:
    prefix, _, name = key.lower().replace("_", "-").rpartition("/")
    is_controller = any(f".{prefix}".endswith(f".{domain}") for domain in CONTROLLERS)
    for rule in RULES:
        rule_applies = fnmatch.fnmatchcase(prefix, rule.prefix) if rule.prefix else is_controller
        if rule_applies and any(fnmatch.fnmatchcase(name, pattern) for pattern in rule.names.split()):
            return rule
    return None


def _has_only(*https_names: str) -> Callable[[str], bool]:
    return lambda value: bool(value) and _split_comma_list(value) <= {"", *https_names}


def _is_on(value: str) -> bool:
    return value in ("true", "enabled")


#: The annotations with which other controllers never serve an Ingress over plain HTTP, and for which values.
_HTTPS_ONLY: Final[Mapping[str, Callable[[str], bool]]] = {
    "traefik.ingress.kubernetes.io/router.entrypoints": _has_only("websecure", "https"),
    "traefik.ingress.kubernetes.io/router.tls": _is_on,
    "traefik.ingress.kubernetes.io/router.tls.certresolver": bool,
    "traefik.ingress.kubernetes.io/frontend-entry-points": _has_only("websecure", "https"),
    "traefik.ingress.kubernetes.io/redirect-entry-point": _has_only("websecure", "https"),
    "kubernetes.io/ingress.allow-http": lambda value: value == "false",
    "ingress.kubernetes.io/force-ssl-redirect": _is_on,
    "haproxy.org/ssl-redirect": _is_on,
    "nginx.org/redirect-to-https": _is_on,
    "konghq.com/protocols": _has_only("https", "grpcs", "wss"),
    "ingress.cilium.io/force-https": _is_on,
    "k8s.apisix.apache.org/http-to-https": _is_on,
    "appgw.ingress.kubernetes.io/ssl-redirect": _is_on,
    "alb.ingress.kubernetes.io/ssl-redirect": bool,
    "alb.ingress.kubernetes.io/listen-ports": lambda value: '"https"' in value and '"http"' not in value,
}
#: These also ask for a certificate or for ports, which is ignored.
PARTLY_HONORED: Final = frozenset(
    key for key in _HTTPS_ONLY if key.endswith(("certresolver", "listen-ports"))
)


def https_only_keys(annotations: Mapping[str, str]) -> set[str]:
    """The annotations that keep an Ingress off plain HTTP."""
    keys = annotations.keys() & _HTTPS_ONLY.keys()
    return {key for key in keys if _HTTPS_ONLY[key](annotations[key].strip().lower())}
