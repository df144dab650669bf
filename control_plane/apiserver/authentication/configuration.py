"""Strictly decodes and validates the file given by ``--authentication-config``.

Source: k8s.io/apiserver/pkg/apis/apiserver/{v1,v1beta1,validation}, KEP-3331, KEP-4633.
"""

import ssl
from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

import msgspec

from control_plane.api import validation_names
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError
from control_plane.lib.tls import trust as tls_trust
lazy from control_plane.apiserver.authentication import cel_expressions as claims
lazy from control_plane.lib.cel.errors import CompileError

VERSIONS = tuple(f"apiserver.config.k8s.io/{version}" for version in ("v1", "v1beta1", "v1alpha1"))
KIND = "AuthenticationConfiguration"
_MAX_JWT = 64
_RESERVED_DOMAIN_MESSAGE = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use"
_EMAIL_VERIFIED_MESSAGE = (
    "claims.email_verified must be used in claimMappings.username.expression or "
    "claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used "
    "in claimMappings.username.expression"
)
_PREFIX_REQUIRED_MESSAGE = (
    "prefix is required when claim is set. It can be set to an empty string to disable prefixing"
)
_CLAIM_AND_EXPRESSION_MESSAGE = "claim and expression can't both be set"


class _ConfigSection(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """A part of the file."""


class Issuer(_ConfigSection, frozen=True):
    """The URL, CA and audiences of a JWT issuer."""

    url: str = ""
    discovery_url: str = msgspec.field(default="", name="discoveryURL")
    certificate_authority: str = ""
    audiences: tuple[str, ...] = ()
    audience_match_policy: str = ""
    egress_selector_type: str = ""


class ClaimValidationRule(_ConfigSection, frozen=True):
    """A required claim value, or an expression that the claims must satisfy."""

    claim: str = ""
    required_value: str = ""
    expression: str = ""
    message: str = ""


class PrefixedClaimOrExpression(_ConfigSection, frozen=True):
    """A mapping from a claim with a prefix, or from an expression."""

    claim: str = ""
    prefix: str | None = None
    expression: str = ""


class ClaimOrExpression(_ConfigSection, frozen=True):
    """A mapping from a claim or an expression."""

    claim: str = ""
    expression: str = ""


class ExtraMapping(_ConfigSection, frozen=True):
    """An expression that computes one of the user's extra attributes."""

    key: str = ""
    value_expression: str = ""


class ClaimMappings(_ConfigSection, frozen=True):
    """Maps a token's claims to the user's attributes."""

    username: PrefixedClaimOrExpression = PrefixedClaimOrExpression()
    groups: PrefixedClaimOrExpression = PrefixedClaimOrExpression()
    uid: ClaimOrExpression = ClaimOrExpression()
    extra: tuple[ExtraMapping, ...] = ()


class UserValidationRule(_ConfigSection, frozen=True):
    """An expression that the mapped user must satisfy."""

    expression: str = ""
    message: str = ""


class JWTAuthenticator(_ConfigSection, frozen=True):
    """The settings for one JWT issuer."""

    issuer: Issuer = Issuer()
    claim_validation_rules: tuple[ClaimValidationRule, ...] = ()
    claim_mappings: ClaimMappings = ClaimMappings()
    user_validation_rules: tuple[UserValidationRule, ...] = ()


class AnonymousCondition(_ConfigSection, frozen=True):
    """A path that allows anonymous requests."""

    path: str = ""


class Anonymous(_ConfigSection, frozen=True):
    """The settings for anonymous authentication."""

    enabled: bool = False
    conditions: tuple[AnonymousCondition, ...] = ()


class AuthenticationConfiguration(_ConfigSection, frozen=True):
    """The contents of the authentication configuration file."""

    jwt: tuple[JWTAuthenticator, ...] = ()
    anonymous: Anonymous | None = None


def read(data: bytes, source: str, disallowed_issuers: Sequence[str]) -> AuthenticationConfiguration:
    """Decodes and validates the file. ``disallowed_issuers`` are the service account issuers.

    Raises: UsageError that lists all errors.
    """
    body = configfile.strip_type_meta(configfile.parse_mapping(data, source), source, VERSIONS, KIND)
    config = configfile.decode(body, AuthenticationConfiguration, source)
    raise_if_errors(list(validate(config, disallowed_issuers)), source)
    return config


def raise_if_errors(problems: list[str], source: str) -> None:
    if problems:
        message = problems[0] if len(problems) == 1 else "[" + ", ".join(problems) + "]"
        raise UsageError(f"{source}: {message}")


def validate(config: AuthenticationConfiguration, disallowed_issuers: Sequence[str]) -> Iterator[str]:
    """Yields the validation errors, with upstream's messages."""
    if len(config.jwt) > _MAX_JWT:
        yield f"jwt: Too many: {len(config.jwt)}: must have at most {_MAX_JWT} items"
        return
    issuers: set[str] = set()
    discovery: set[str] = set()
    for index, jwt in enumerate(config.jwt):
        path = f"jwt[{index}]"
        yield from validate_jwt(jwt, path, disallowed_issuers)
        if jwt.issuer.url in issuers:
            yield f'{path}.issuer.url: Duplicate value: "{jwt.issuer.url}"'
        issuers.add(jwt.issuer.url)
        if jwt.issuer.discovery_url:
            if jwt.issuer.discovery_url in discovery:
                yield f'{path}.issuer.discoveryURL: Duplicate value: "{jwt.issuer.discovery_url}"'
            discovery.add(jwt.issuer.discovery_url)
    anonymous_config = config.anonymous
    if anonymous_config is not None and anonymous_config.conditions and not anonymous_config.enabled:
        yield (
            "anonymous.conditions: Invalid value: enabled should be set to true when conditions are defined"
        )


def validate_jwt(jwt: JWTAuthenticator, path: str, disallowed_issuers: Sequence[str]) -> Iterator[str]:
    yield from _validate_issuer(jwt.issuer, f"{path}.issuer", disallowed_issuers)
    yield from _validate_claim_validation_rules(jwt.claim_validation_rules, f"{path}.claimValidationRules")
    yield from _validate_claim_mappings(jwt, f"{path}.claimMappings")
    seen: set[str] = set()
    for index, rule in enumerate(jwt.user_validation_rules):
        rule_path = f"{path}.userValidationRules[{index}].expression"
        if not rule.expression:
            yield f"{rule_path}: Required value"
        elif rule.expression in seen:
            yield f'{rule_path}: Duplicate value: "{rule.expression}"'
        else:
            seen.add(rule.expression)
            yield from _validate_expression(rule.expression, rule_path, "user")


def _validate_issuer(issuer: Issuer, path: str, disallowed_urls: Sequence[str]) -> Iterator[str]:
    if not issuer.url:
        yield f"{path}.url: Required value"
    else:
        yield from _validate_url(issuer.url, f"{path}.url", disallowed_urls)
    if issuer.discovery_url:
        url_path = f"{path}.discoveryURL"
        if issuer.url and issuer.url.rstrip("/") == issuer.discovery_url.rstrip("/"):
            yield (
                f'{url_path}: Invalid value: "{issuer.discovery_url}": '
                "discoveryURL must be different from URL"
            )
        yield from _validate_url(issuer.discovery_url, url_path, ())
    yield from _validate_audiences(issuer, path)
    if issuer.certificate_authority:
        try:
            tls_trust.client_context(cadata=issuer.certificate_authority)
        except ssl.SSLError:
            yield (
                f'{path}.certificateAuthority: Invalid value: "<omitted>": data does not contain any '
                "valid RSA or ECDSA certificates"
            )
    if issuer.egress_selector_type:
        yield f"{path}.egressSelectorType: egress selectors are not supported by KubeForge"


def _validate_url(url: str, path: str, disallowed_urls: Sequence[str]) -> Iterator[str]:
    prefix = f'{path}: Invalid value: "{url}": '
    if url in disallowed_urls:
        yield f"{prefix}URL must not overlap with disallowed issuers: [{' '.join(sorted(disallowed_urls))}]"
    try:
        parts = urlsplit(url)
    except ValueError as error:
        yield f"{prefix}{error}"
        return
    if parts.scheme != "https":
        yield f"{prefix}URL scheme must be https"
    if parts.username is not None or parts.password is not None:
        yield f"{prefix}URL must not contain a username or password"
    if parts.query:
        yield f"{prefix}URL must not contain a query"
    if parts.fragment:
        yield f"{prefix}URL must not contain a fragment"


def _validate_audiences(issuer: Issuer, path: str) -> Iterator[str]:
    audiences, policy = issuer.audiences, issuer.audience_match_policy
    if not audiences:
        yield f"{path}.audiences: Required value: at least one {path}.audiences is required"
        return
    for index, audience in enumerate(audiences):
        if not audience:
            yield f"{path}.audiences[{index}]: Required value"
        if audience in audiences[:index]:
            yield f'{path}.audiences[{index}]: Duplicate value: "{audience}"'
    prefix = f'{path}.audienceMatchPolicy: Invalid value: "{policy}": '
    if len(audiences) > 1 and policy != "MatchAny":
        yield f"{prefix}audienceMatchPolicy must be MatchAny for multiple audiences"
    if len(audiences) == 1 and policy not in ("", "MatchAny"):
        yield f"{prefix}audienceMatchPolicy must be empty or MatchAny for single audience"


def _validate_claim_validation_rules(rules: Sequence[ClaimValidationRule], path: str) -> Iterator[str]:
    claims: set[str] = set()
    expressions: set[str] = set()
    for index, rule in enumerate(rules):
        rule_path = f"{path}[{index}]"
        if rule.claim and rule.expression:
            yield f'{rule_path}: Invalid value: "{rule.claim}": {_CLAIM_AND_EXPRESSION_MESSAGE}'
        elif rule.claim:
            if rule.message:
                prefix = f'{rule_path}.message: Invalid value: "{rule.message}"'
                yield f"{prefix}: may not be specified when claim is set"
            if rule.claim in claims:
                yield f'{rule_path}.claim: Duplicate value: "{rule.claim}"'
            claims.add(rule.claim)
        elif rule.expression:
            if rule.required_value:
                yield (
                    f'{rule_path}.requiredValue: Invalid value: "{rule.required_value}": '
                    "may not be specified when expression is set"
                )
            if rule.expression in expressions:
                yield f'{rule_path}.expression: Duplicate value: "{rule.expression}"'
                continue
            expressions.add(rule.expression)
            yield from _validate_expression(
                rule.expression, f"{rule_path}.expression", "claims", boolean=True
            )
        else:
            yield f"{rule_path}: Required value: claim or expression is required"


def _validate_claim_mappings(jwt: JWTAuthenticator, path: str) -> Iterator[str]:
    mappings = jwt.claim_mappings
    yield from _validate_prefixed_claim_or_expression(mappings.username, f"{path}.username", required=True)
    yield from _validate_prefixed_claim_or_expression(mappings.groups, f"{path}.groups", required=False)
    if mappings.uid.claim and mappings.uid.expression:
        yield f'{path}.uid: Invalid value: "": {_CLAIM_AND_EXPRESSION_MESSAGE}'
    elif mappings.uid.expression:
        yield from _validate_expression(mappings.uid.expression, f"{path}.uid.expression", "claims")
    keys: set[str] = set()
    for index, extra_mapping in enumerate(mappings.extra):
        extra_path = f"{path}.extra[{index}]"
        yield from _validate_extra_key(extra_mapping.key, f"{extra_path}.key")
        if extra_mapping.key in keys:
            yield f'{extra_path}.key: Duplicate value: "{extra_mapping.key}"'
            continue
        keys.add(extra_mapping.key)
        if not extra_mapping.value_expression:
            yield f"{extra_path}.valueExpression: Required value"
        else:
            yield from _validate_expression(
                extra_mapping.value_expression, f"{extra_path}.valueExpression", "claims"
            )
    expression = mappings.username.expression
    expressions = [rule.expression for rule in jwt.claim_validation_rules]
    expressions += [expression, *(extra_mapping.value_expression for extra_mapping in mappings.extra)]
    if _uses_claim(expression, "email") and not any(
        _uses_claim(candidate, "email_verified") for candidate in expressions
    ):
        yield f'{path}.username.expression: Invalid value: "{expression}": {_EMAIL_VERIFIED_MESSAGE}'


def _validate_prefixed_claim_or_expression(
    mapping: PrefixedClaimOrExpression, path: str, *, required: bool
) -> Iterator[str]:
    if mapping.expression and mapping.claim:
        yield f'{path}: Invalid value: "": {_CLAIM_AND_EXPRESSION_MESSAGE}'
    elif mapping.expression:
        if mapping.prefix is not None:
            yield (
                f'{path}.prefix: Invalid value: "{mapping.prefix}": '
                "may not be specified when expression is set"
            )
        yield from _validate_expression(mapping.expression, f"{path}.expression", "claims")
    elif mapping.claim:
        if mapping.prefix is None:
            yield f"{path}.prefix: Required value: {_PREFIX_REQUIRED_MESSAGE}"
    elif required:
        yield f"{path}: Required value: claim or expression is required"


def _validate_extra_key(key: str, path: str) -> Iterator[str]:
    yield from (f"{path}: {problem}" for problem in validate_domain_prefixed_path(key))
    if key != key.lower():
        yield f'{path}: Invalid value: "{key}": must be lowercase'
    domain = key.partition("/")[0] if "/" in key else ""
    if domain in ("kubernetes.io", "k8s.io") or domain.endswith((".kubernetes.io", ".k8s.io")):
        yield f'{path}: Invalid value: "{key}": {_RESERVED_DOMAIN_MESSAGE}'


def validate_domain_prefixed_path(key: str) -> Iterator[str]:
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


def _validate_expression(text: str, path: str, variable: str, *, boolean: bool = False) -> Iterator[str]:
    try:
        if variable == "user":
            claims.compile_user_expression(text)
        else:
            claims.compile_claims_expression(text, boolean=boolean)
    except CompileError as error:
        yield f'{path}: Invalid value: "{text}": {" ".join(str(error).split())}'


def _uses_claim(text: str, claim: str) -> bool:
    if not text:
        return False
    return claims.references_claim(text, claim)
