"""Strictly decodes and validates the file given by ``--authentication-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1,v1beta1,validation}, KEP-3331, KEP-4633.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

import msgspec

from control_plane.api import validation_names
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.tls import trust as tls_trust

VERSIONS = tuple(f"apiserver.config.k8s.io/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
KIND = "AuthenticationConfiguration"
_MAX_JWT = 64
_RESERVED = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use"
_EMAIL = (
    "claims.email_verified must be used in claimMappings.username.expression or "
    "claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used "
    "in claimMappings.username.expression"
)
_NO_PREFIX = "prefix is required when claim is set. It can be set to an empty string to disable prefixing"
_BOTH = "claim and expression can't both be set"


class _Part(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A part of the file."""


class Issuer(_Part, frozen=True):
    """The URL, CA and audiences of a JWT issuer."""

    url: str = ""
    discovery_url: str = msgspec.field(default="", name="discoveryURL")
    certificate_authority: str = ""
    audiences: tuple[str, ...] = ()
    audience_match_policy: str = ""
    egress_selector_type: str = ""


class ClaimValidationRule(_Part, frozen=True):
    """A required claim value, or an expression that the claims must satisfy."""

    claim: str = ""
    required_value: str = ""
    expression: str = ""
    message: str = ""


class PrefixedClaimOrExpression(_Part, frozen=True):
    """A mapping from a claim with a prefix, or from an expression."""

    claim: str = ""
    prefix: str | None = None
    expression: str = ""


class ClaimOrExpression(_Part, frozen=True):
    """A mapping from a claim or an expression."""

    claim: str = ""
    expression: str = ""


class ExtraMapping(_Part, frozen=True):
    """An expression that computes one of the user's extra attributes."""

    key: str = ""
    value_expression: str = ""


class ClaimMappings(_Part, frozen=True):
    """Maps a token's claims to the user's attributes."""

    username: PrefixedClaimOrExpression = PrefixedClaimOrExpression()
    groups: PrefixedClaimOrExpression = PrefixedClaimOrExpression()
    uid: ClaimOrExpression = ClaimOrExpression()
    extra: tuple[ExtraMapping, ...] = ()


class UserValidationRule(_Part, frozen=True):
    """An expression that the mapped user must satisfy."""

    expression: str = ""
    message: str = ""


class JWTAuthenticator(_Part, frozen=True):
    """The settings for one JWT issuer."""

    issuer: Issuer = Issuer()
    claim_validation_rules: tuple[ClaimValidationRule, ...] = ()
    claim_mappings: ClaimMappings = ClaimMappings()
    user_validation_rules: tuple[UserValidationRule, ...] = ()


class AnonymousCondition(_Part, frozen=True):
    """A path that allows anonymous requests."""

    path: str = ""


class Anonymous(_Part, frozen=True):
    """The settings for anonymous authentication."""

    enabled: bool = False
    conditions: tuple[AnonymousCondition, ...] = ()


class AuthenticationConfiguration(_Part, frozen=True):
    """The contents of the authentication configuration file."""

    jwt: tuple[JWTAuthenticator, ...] = ()
    anonymous: Anonymous | None = None


def read(data: bytes, where: str, disallowed_issuers: Sequence[str]) -> AuthenticationConfiguration:
    """Decodes and validates the file. ``disallowed_issuers`` are the service account issuers.

    Raises: UsageError that lists all errors.
    """
    body = configfile.versioned(configfile.mapping(data, where), where, VERSIONS, KIND)
    config = configfile.decode(body, AuthenticationConfiguration, where)
    refuse(list(validate(config, disallowed_issuers)), where)
    return config


def refuse(problems: list[str], where: str) -> None:
    if problems:
        shown = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{where}: {shown}")


def validate(config: AuthenticationConfiguration, disallowed_issuers: Sequence[str]) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if len(config.jwt) > _MAX_JWT:
        yield f"jwt: Too many: {len(config.jwt)}: must have at most {_MAX_JWT} items"
        return
    issuers: set[str] = set()
    discovery: set[str] = set()
    for index, jwt in enumerate(config.jwt):
        at = f"jwt[{index}]"
        yield from validate_jwt(jwt, at, disallowed_issuers)
        if jwt.issuer.url in issuers:
            yield f'{at}.issuer.url: Duplicate value: "{jwt.issuer.url}"'
        issuers.add(jwt.issuer.url)
        if jwt.issuer.discovery_url:
            if jwt.issuer.discovery_url in discovery:
                yield f'{at}.issuer.discoveryURL: Duplicate value: "{jwt.issuer.discovery_url}"'
            discovery.add(jwt.issuer.discovery_url)
    anonymous = config.anonymous
    if anonymous is not None and anonymous.conditions and not anonymous.enabled:
        yield (
            "anonymous.conditions: Invalid value: enabled should be set to true when conditions are defined"
        )


def validate_jwt(jwt: JWTAuthenticator, at: str, disallowed_issuers: Sequence[str]) -> Iterator[str]:
    yield from _issuer(jwt.issuer, f"{at}.issuer", disallowed_issuers)
    yield from _validation_rules(jwt.claim_validation_rules, f"{at}.claimValidationRules")
    yield from _mappings(jwt, f"{at}.claimMappings")
    seen: set[str] = set()
    for index, rule in enumerate(jwt.user_validation_rules):
        where = f"{at}.userValidationRules[{index}].expression"
        if not rule.expression:
            yield f"{where}: Required value"
        elif rule.expression in seen:
            yield f'{where}: Duplicate value: "{rule.expression}"'
        else:
            seen.add(rule.expression)
            yield from _compiles(rule.expression, where, "user")


def _issuer(issuer: Issuer, at: str, disallowed: Sequence[str]) -> Iterator[str]:
    if not issuer.url:
        yield f"{at}.url: Required value"
    else:
        yield from _url(issuer.url, f"{at}.url", disallowed)
    if issuer.discovery_url:
        where = f"{at}.discoveryURL"
        if issuer.url and issuer.url.rstrip("/") == issuer.discovery_url.rstrip("/"):
            yield f'{where}: Invalid value: "{issuer.discovery_url}": discoveryURL must be different from URL'
        yield from _url(issuer.discovery_url, where, ())
    yield from _audiences(issuer, at)
    if issuer.certificate_authority:
        try:
            tls_trust.context(cadata=issuer.certificate_authority)
        except ssl.SSLError:
            yield (
                f'{at}.certificateAuthority: Invalid value: "<omitted>": data does not contain any valid RSA '
                "or ECDSA certificates"
            )
    if issuer.egress_selector_type:
        yield f"{at}.egressSelectorType: egress selectors are not supported by KubeForge"


def _url(url: str, at: str, disallowed: Sequence[str]) -> Iterator[str]:
    shown = f'{at}: Invalid value: "{url}": '
    if url in disallowed:
        yield f"{shown}URL must not overlap with disallowed issuers: [{' '.join(sorted(disallowed))}]"
    try:
        parts = urlsplit(url)
    except ValueError as error:
        yield f"{shown}{error}"
        return
    if parts.scheme != "https":
        yield f"{shown}URL scheme must be https"
    if parts.username is not None or parts.password is not None:
        yield f"{shown}URL must not contain a username or password"
    if parts.query:
        yield f"{shown}URL must not contain a query"
    if parts.fragment:
        yield f"{shown}URL must not contain a fragment"


def _audiences(issuer: Issuer, at: str) -> Iterator[str]:
    audiences, policy = issuer.audiences, issuer.audience_match_policy
    if not audiences:
        yield f"{at}.audiences: Required value: at least one {at}.audiences is required"
        return
    for index, audience in enumerate(audiences):
        if not audience:
            yield f"{at}.audiences[{index}]: Required value"
        if audience in audiences[:index]:
            yield f'{at}.audiences[{index}]: Duplicate value: "{audience}"'
    shown = f'{at}.audienceMatchPolicy: Invalid value: "{policy}": '
    if len(audiences) > 1 and policy != "MatchAny":
        yield f"{shown}audienceMatchPolicy must be MatchAny for multiple audiences"
    if len(audiences) == 1 and policy not in ("", "MatchAny"):
        yield f"{shown}audienceMatchPolicy must be empty or MatchAny for single audience"


def _validation_rules(rules: Sequence[ClaimValidationRule], at: str) -> Iterator[str]:
    claims: set[str] = set()
    expressions: set[str] = set()
    for index, rule in enumerate(rules):
        where = f"{at}[{index}]"
        if rule.claim and rule.expression:
            yield f'{where}: Invalid value: "{rule.claim}": {_BOTH}'
        elif rule.claim:
            if rule.message:
                said = f'{where}.message: Invalid value: "{rule.message}"'
                yield f"{said}: may not be specified when claim is set"
            if rule.claim in claims:
                yield f'{where}.claim: Duplicate value: "{rule.claim}"'
            claims.add(rule.claim)
        elif rule.expression:
            if rule.required_value:
                yield (
                    f'{where}.requiredValue: Invalid value: "{rule.required_value}": '
                    "may not be specified when expression is set"
                )
            if rule.expression in expressions:
                yield f'{where}.expression: Duplicate value: "{rule.expression}"'
                continue
            expressions.add(rule.expression)
            yield from _compiles(rule.expression, f"{where}.expression", "claims", boolean=True)
        else:
            yield f"{where}: Required value: claim or expression is required"


def _mappings(jwt: JWTAuthenticator, at: str) -> Iterator[str]:
    mappings = jwt.claim_mappings
    yield from _prefixed(mappings.username, f"{at}.username", required=True)
    yield from _prefixed(mappings.groups, f"{at}.groups", required=False)
    if mappings.uid.claim and mappings.uid.expression:
        yield f'{at}.uid: Invalid value: "": {_BOTH}'
    elif mappings.uid.expression:
        yield from _compiles(mappings.uid.expression, f"{at}.uid.expression", "claims")
    keys: set[str] = set()
    for index, extra in enumerate(mappings.extra):
        where = f"{at}.extra[{index}]"
        yield from _extra_key(extra.key, f"{where}.key")
        if extra.key in keys:
            yield f'{where}.key: Duplicate value: "{extra.key}"'
            continue
        keys.add(extra.key)
        if not extra.value_expression:
            yield f"{where}.valueExpression: Required value"
        else:
            yield from _compiles(extra.value_expression, f"{where}.valueExpression", "claims")
    expression = mappings.username.expression
    others = [rule.expression for rule in jwt.claim_validation_rules]
    others += [expression, *(extra.value_expression for extra in mappings.extra)]
    if _uses(expression, "email") and not any(_uses(other, "email_verified") for other in others):
        yield f'{at}.username.expression: Invalid value: "{expression}": {_EMAIL}'


def _prefixed(mapping: PrefixedClaimOrExpression, at: str, *, required: bool) -> Iterator[str]:
    if mapping.expression and mapping.claim:
        yield f'{at}: Invalid value: "": {_BOTH}'
    elif mapping.expression:
        if mapping.prefix is not None:
            yield (
                f'{at}.prefix: Invalid value: "{mapping.prefix}": may not be specified when expression is set'
            )
        yield from _compiles(mapping.expression, f"{at}.expression", "claims")
    elif mapping.claim:
        if mapping.prefix is None:
            yield f"{at}.prefix: Required value: {_NO_PREFIX}"
    elif required:
        yield f"{at}: Required value: claim or expression is required"


def _extra_key(key: str, at: str) -> Iterator[str]:
    yield from (f"{at}: {problem}" for problem in domain_prefixed_path(key))
    if key != key.lower():
        yield f'{at}: Invalid value: "{key}": must be lowercase'
    domain = key.partition("/")[0] if "/" in key else ""
    if domain in ("kubernetes.io", "k8s.io") or domain.endswith((".kubernetes.io", ".k8s.io")):
        yield f'{at}: Invalid value: "{key}": {_RESERVED}'


def domain_prefixed_path(key: str) -> Iterator[str]:
    """Yields errors unless the key has the form ``example.com/path``.

    Source: k8s.io/apimachinery/pkg/util/validation (IsDomainPrefixedPath).
    """
    if not key:
        yield "Required value"
        return
    domain, slash, path = key.partition("/")
    if not slash or not domain or not path:
        yield (f'Invalid value: "{key}": must be a domain-prefixed path (such as "acme.io/foo")')
        return
    for problem in validation_names.is_dns1123_subdomain(domain):
        yield f'Invalid value: "{domain}": {problem}'


def _compiles(text: str, at: str, variable: str, *, boolean: bool = False) -> Iterator[str]:
    from control_plane.apiserver.authentication import cel_expressions as claims
    from control_plane.lib.cel.errors import CompileError

    try:
        if variable == "user":
            claims.compile_user(text)
        else:
            claims.compile_claims(text, boolean=boolean)
    except CompileError as error:
        yield f'{at}: Invalid value: "{text}": {" ".join(str(error).split())}'


def _uses(text: str, claim: str) -> bool:
    if not text:
        return False
    from control_plane.apiserver.authentication import cel_expressions as claims

    return claims.selects(text, claim)
