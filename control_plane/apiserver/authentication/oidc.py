"""Authenticates OpenID Connect ID tokens.

Source: k8s.io/apiserver/plugin/pkg/authenticator/token/oidc/oidc.go, OpenID Connect Core 1.0 (5.6.2:
distributed claims).
"""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from control_plane.api import errors
from control_plane.apiserver import request
from control_plane.apiserver.authentication import configuration, interface, provider_requests
from control_plane.apiserver.authentication.openid_provider import (
    ALGORITHMS,
    Claims,
    InvalidToken,
    Provider,
    oidc_metrics,
    untrusted_issuer,
)
from control_plane.apiserver.webhook import credentials
from control_plane.component_base import config_reload_metrics
from control_plane.lib.tls import client_users
lazy from control_plane.apiserver.authentication import cel_expressions


class OidcAuthenticator:
    """Verifies one issuer's tokens and maps their claims to a user.

    Raises: ValueError, CompileError for settings that ``configuration.validate_jwt`` would refuse.
    """

    def __init__(
        self,
        settings: configuration.JWTAuthenticator,
        *,
        algorithms: Sequence[str] = ALGORITHMS,
        now: Callable[[], float] = time.time,
    ) -> None:
        issuer = settings.issuer
        self.issuer_url = issuer.url
        self._algorithms = tuple(algorithms)
        self._fetcher = provider_requests.Fetcher(
            credentials.tls_context(issuer.certificate_authority.encode())
        )
        self._now = now
        self._settings = settings
        self._provider = self._create_provider(issuer.url, issuer.discovery_url)
        #: The issuers of distributed claims.
        self._distributed_claim_providers: dict[str, Provider] = {}
        self._issuer_hash = config_reload_metrics.config_hash(issuer.url.encode())
        self._required_claims = {
            rule.claim: rule.required_value for rule in settings.claim_validation_rules if rule.claim
        }
        self._compile_expressions()
        oidc_metrics()

    def _create_provider(self, issuer: str, discovery_url: str = "") -> Provider:
        audiences = self._settings.issuer.audiences
        return Provider(
            issuer, self._fetcher, self._algorithms, audiences, discovery_url=discovery_url, now=self._now
        )

    def _compile_expressions(self) -> None:
        """Compiles the configured expressions. CEL is only imported if there are any."""
        settings, mappings = self._settings, self._settings.claim_mappings
        self._username_expression: Any = None
        self._groups_expression: Any = None
        self._uid_expression: Any = None
        self._extra_expressions: list[tuple[str, Any]] = []
        self._claim_rules: list[Any] = []
        self._user_rules: list[Any] = []
        claim_rules = [rule for rule in settings.claim_validation_rules if rule.expression]
        expressions = (mappings.username.expression, mappings.groups.expression, mappings.uid.expression)
        if not (any(expressions) or mappings.extra or claim_rules or settings.user_validation_rules):
            return

        def compile_expression(text: str, description: str) -> cel_expressions.Expression | None:
            return (
                cel_expressions.Expression(text, cel_expressions.compile_claims_expression(text), description)
                if text
                else None
            )

        self._username_expression = compile_expression(expressions[0], "username claim expression")
        self._groups_expression = compile_expression(expressions[1], "group claim expression")
        self._uid_expression = compile_expression(expressions[2], "uid claim expression")
        self._extra_expressions = [
            (extra_mapping.key, compile_expression(extra_mapping.value_expression, "extra claim expression"))
            for extra_mapping in mappings.extra
        ]
        for rule in claim_rules:
            program = cel_expressions.compile_claims_expression(rule.expression, boolean=True)
            expression = cel_expressions.Expression(rule.expression, program, "claim validation expression")
            self._claim_rules.append(cel_expressions.Rule(expression, rule.message))
        for user_rule in settings.user_validation_rules:
            program = cel_expressions.compile_user_expression(user_rule.expression)
            expression = cel_expressions.Expression(
                user_rule.expression, program, "user info validation rule"
            )
            self._user_rules.append(cel_expressions.Rule(expression, user_rule.message))

    # -- lifecycle

    def start(self) -> None:
        self._provider.start()

    async def wait_until_ready(self) -> None:
        """Waits until tokens can be verified."""
        await self._provider.wait_for_discovery()

    async def close(self) -> None:
        for provider in (self._provider, *self._distributed_claim_providers.values()):
            await provider.close()

    # -- tokens

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        if untrusted_issuer(token) != self._settings.issuer.url:
            return None
        start_time = time.perf_counter()
        result = "failure"
        try:
            if not self._provider.is_ready:
                raise errors.unauthorized("oidc: authenticator not initialized")
            try:
                token_claims = await self._provider.verify(token)
            except InvalidToken as error:
                raise errors.unauthorized(f"oidc: verify token: {error}") from error
            try:
                await self._expand_distributed_claims(token_claims)
                user = self._user_from_claims(token_claims)
            except ValueError as error:
                raise errors.unauthorized(str(error)) from error
            result = "success"
            return interface.TokenResult(user, audiences)
        finally:
            elapsed = time.perf_counter() - start_time
            oidc_metrics().latency.labels(result, self._issuer_hash).observe(elapsed)

    def _user_from_claims(self, claims: Claims) -> request.UserInfo:
        """Maps the claims to a user and applies the validation rules.

        Raises: ValueError.
        """
        user = request.UserInfo(
            self._username_from_claims(claims),
            self._uid_from_claims(claims),
            self._groups_from_claims(claims),
            self._extra_from_claims(claims),
        )
        for claim, expected_value in self._required_claims.items():
            if claim not in claims:
                raise ValueError(f"oidc: required claim {claim} not present in ID token")
            actual_value = _string_claim(claims, claim, f"oidc: parse claim {claim}")
            if actual_value != expected_value:
                raise ValueError(
                    f"oidc: required claim {claim} value does not match. "
                    f"Got = {actual_value}, want = {expected_value}"
                )
        for rule in self._claim_rules:
            rule.check("claim validation expression", claims=claims)
        if self._user_rules:
            for rule in self._user_rules:
                rule.check("user info validation rule", user=cel_expressions.user_cel_variable(user))
        return user

    def _username_from_claims(self, claims: Claims) -> str:
        if self._username_expression is not None:
            name: str = self._username_expression.evaluate_string(claims)
            if not name:
                raise ValueError("oidc: empty username via CEL expression is not allowed")
            return name
        mapping = self._settings.claim_mappings.username
        name = _string_claim(claims, mapping.claim, f'oidc: parse username claims "{mapping.claim}"')
        if mapping.claim == "email" and "email_verified" in claims:
            if not isinstance(claims["email_verified"], bool):
                raise ValueError("oidc: parse 'email_verified' claim: not a boolean")
            if not claims["email_verified"]:
                raise ValueError("oidc: email not verified")
        return (mapping.prefix or "") + name

    def _groups_from_claims(self, claims: Claims) -> tuple[str, ...]:
        mapping = self._settings.claim_mappings.groups
        if mapping.claim and mapping.claim in claims:
            value = claims[mapping.claim]
            groups = [value] if isinstance(value, str) else [] if value is None else value
            if not isinstance(groups, list) or not all(isinstance(group, str) for group in groups):
                raise ValueError(
                    f'oidc: parse groups claim "{mapping.claim}": neither a string nor a list of strings'
                )
            return tuple((mapping.prefix or "") + group for group in groups)
        if self._groups_expression is None:
            return ()
        group_names: tuple[str, ...] = self._groups_expression.evaluate_string_list(claims)
        return group_names

    def _uid_from_claims(self, claims: Claims) -> str:
        mapping = self._settings.claim_mappings.uid
        if mapping.claim:
            return _string_claim(claims, mapping.claim, f'oidc: parse uid claim "{mapping.claim}"')
        return self._uid_expression.evaluate_string(claims) if self._uid_expression is not None else ""

    def _extra_from_claims(self, claims: Claims) -> dict[str, tuple[str, ...]]:
        user_extra = {
            key: expression.evaluate_string_list(claims) for key, expression in self._extra_expressions
        }
        if isinstance(token_id := claims.get("jti"), str) and token_id:
            user_extra[client_users.CREDENTIAL_ID] = (f"JTI={token_id}",)
        return {key: values for key, values in user_extra.items() if values}

    # -- distributed claims

    async def _expand_distributed_claims(self, claims: Claims) -> None:
        """Fetches the groups if they are a distributed claim.

        Raises: ValueError.
        """
        claim = self._settings.claim_mappings.groups.claim
        names, sources = claims.get("_claim_names"), claims.get("_claim_sources")
        if not claim or claim in claims or names is None:
            return
        prefix = "oidc: could not expand distributed claims: "
        if not isinstance(names, dict) or not all(isinstance(source, str) for source in names.values()):
            raise ValueError(f"{prefix}oidc: error parsing distributed claim names: no object")
        if not isinstance(sources, dict):
            raise ValueError(f"{prefix}oidc: no claim sources")
        if claim not in names:
            return
        source = sources.get(names[claim])
        if not isinstance(source, dict):
            raise ValueError(
                f"{prefix}id token _claim_names contained a source {names[claim]} missing in _claims_sources"
            )
        if source.get("endpoint"):
            try:
                claims[claim] = await self._resolve_distributed_claim(claim, source)
            except (provider_requests.FetchError, InvalidToken) as error:
                raise ValueError(f"{prefix}while getting distributed claim {claim!r}: {error}") from error

    async def _resolve_distributed_claim(self, claim: str, source: Mapping[str, Any]) -> Any:
        """Fetches and verifies one distributed claim.

        Raises: FetchError, InvalidToken.
        """
        endpoint = str(source["endpoint"])
        response = await self._fetcher.get(endpoint, token=str(source.get("access_token") or ""))
        token = response.body.decode("utf-8", "replace").strip()
        issuer = untrusted_issuer(token)
        if not issuer:
            raise InvalidToken(
                f"getting untrusted issuer from endpoint {endpoint} failed for claim {claim!r}"
            )
        provider = (
            self._provider
            if issuer == self._provider.issuer
            else self._distributed_claim_providers.get(issuer)
        )
        if provider is None:
            provider = self._distributed_claim_providers[issuer] = self._create_provider(issuer)
            provider.start()
        if not provider.is_ready:
            raise InvalidToken(f'verifier not initialized for issuer: "{issuer}"')
        resolved_claims = await provider.verify(token)
        if claim not in resolved_claims:
            raise InvalidToken(
                f'jwt returned by distributed claim endpoint "{endpoint}" did not contain claim: {claim}'
            )
        return resolved_claims[claim]


def _string_claim(claims: Claims, name: str, error_prefix: str) -> str:
    if name not in claims:
        raise ValueError(f"{error_prefix}: claim not present")
    value = claims[name]
    if not isinstance(value, str):
        raise ValueError(f"{error_prefix}: not a string")
    return value
