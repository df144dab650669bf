"""Builds the authenticators from the API server's flags.

Source: kubernetes/pkg/kubeapiserver/{authenticator/config.go,options/authentication.go}.
"""

import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import msgspec

from control_plane.apiserver.authentication import (
    bootstrap_token,
    interface,
    request_header,
    service_account,
    service_account_issuer,
    service_account_keys,
    token_cache,
    union,
    x509,
)
from control_plane.apiserver.authentication.audiences import AudienceAgnostic
from control_plane.apiserver.authentication.revocations import Revocations
from control_plane.apiserver.storage.interface import Store
from control_plane.lib.tls import chain_verification
lazy from control_plane.apiserver.authentication import (
    configuration,
    jwt_authenticators,
    token_file,
    token_webhook,
    user_token,
)
lazy from control_plane.apiserver.authentication import configuration as c
lazy from control_plane.apiserver.authentication.jwt_authenticators import JWTAuthenticators
lazy from control_plane.apiserver.authentication.openid_provider import ALGORITHMS
lazy from control_plane.apiserver.webhook.kubeconfig import webhook_from_kubeconfig

#: The cache lifetime in seconds for tokens that are slow to verify.
_SUCCESS_TTL = 10.0


class AuthenticationOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The authentication flags. Each field is named after its flag.

    The first of ``service_account_issuers`` issues tokens, and all are accepted. ``api_audiences`` and
    ``service_account_jwks_uri`` default to values derived from the issuers.
    """

    anonymous_auth: bool = True
    client_ca_file: str = ""
    enable_bootstrap_token_auth: bool = False
    enable_user_token_auth: bool = False
    requestheader_client_ca_file: str = ""
    requestheader_allowed_names: tuple[str, ...] = ()
    requestheader_username_headers: tuple[str, ...] = ("X-Remote-User",)
    requestheader_uid_headers: tuple[str, ...] = ("X-Remote-Uid",)
    requestheader_group_headers: tuple[str, ...] = ("X-Remote-Group",)
    requestheader_extra_headers_prefix: tuple[str, ...] = ("X-Remote-Extra-",)
    service_account_issuers: tuple[str, ...] = ()
    service_account_key_files: tuple[str, ...] = ()
    service_account_signing_key_file: str = ""
    service_account_lookup: bool = True
    service_account_max_token_expiration: timedelta = timedelta()
    service_account_extend_token_expiration: bool = True
    service_account_jwks_uri: str = ""
    api_audiences: tuple[str, ...] = ()
    token_auth_file: str = ""
    authentication_token_webhook_config_file: str = ""
    authentication_token_webhook_version: str = "v1beta1"
    authentication_token_webhook_cache_ttl: timedelta = timedelta(minutes=2)
    authentication_config: str = ""
    oidc_issuer_url: str = ""
    oidc_client_id: str = ""
    oidc_ca_file: str = ""
    oidc_username_claim: str = "sub"
    oidc_username_prefix: str = ""
    oidc_groups_claim: str = ""
    oidc_groups_prefix: str = ""
    oidc_required_claim: dict[str, str] = {}
    oidc_signing_algs: tuple[str, ...] = ("RS256",)
    #: The flags on the command line.
    given: frozenset[str] = frozenset()

    @property
    def audiences(self) -> tuple[str, ...]:
        return self.api_audiences or self.service_account_issuers

    @property
    def verification_key_files(self) -> tuple[str, ...]:
        """The signing key also verifies when no key files are named."""
        if self.service_account_key_files or not self.service_account_signing_key_file:
            return self.service_account_key_files
        return (self.service_account_signing_key_file,)


def build_authenticator(
    options: AuthenticationOptions,
    store: Store,
    *,
    now: Callable[[], float] = time.time,
    revocations: Revocations | None = None,
) -> union.UnionAuthenticator:
    """Builds the chain of enabled authenticators.

    Raises: OSError, ValueError, UsageError for files that cannot be read or understood.
    """
    check(options)
    check_revocation = revocations.check if revocations else None
    authenticators: list[interface.Authenticator] = []
    tokens: list[interface.TokenAuthenticator] = []
    if options.requestheader_client_ca_file:
        if options.client_ca_file and not options.requestheader_allowed_names:
            request_header.check_cas_are_distinct(
                options.requestheader_client_ca_file, options.client_ca_file
            )
        authenticators.append(
            request_header.RequestHeaderAuthenticator(
                chain_verification.CertificateAuthorities(options.requestheader_client_ca_file, now),
                request_header.RequestHeaders(
                    allowed_names=options.requestheader_allowed_names,
                    username=_lowercase_all(options.requestheader_username_headers),
                    uid=_lowercase_all(options.requestheader_uid_headers),
                    group=_lowercase_all(options.requestheader_group_headers),
                    extra_prefix=_lowercase_all(options.requestheader_extra_headers_prefix),
                ),
            )
        )
    if options.client_ca_file:
        client_cas = chain_verification.CertificateAuthorities(options.client_ca_file, now)
        authenticators.append(x509.ClientCertificateAuthenticator(client_cas, now, check_revocation))
    if options.verification_key_files and options.service_account_issuers:
        tokens.append(
            service_account.ServiceAccountAuthenticator(
                options.service_account_issuers,
                service_account_keys.load_verification_keys(options.verification_key_files),
                store,
                lookup=options.service_account_lookup,
                api_audiences=options.audiences,
                now=now,
                check_revocation=check_revocation,
            )
        )
    audiences = options.audiences
    if options.token_auth_file:
        tokens.insert(0, AudienceAgnostic(token_file.load(options.token_auth_file), audiences))
    if options.enable_bootstrap_token_auth:
        tokens.append(AudienceAgnostic(bootstrap_token.BootstrapTokenAuthenticator(store, now), audiences))
    if options.enable_user_token_auth:
        signers = service_account_keys.load_verification_keys(options.verification_key_files)
        tokens.append(AudienceAgnostic(user_token.UserTokenAuthenticator(signers, store, now), audiences))
    # This comes after service accounts, because earlier authenticators also receive all later ones' tokens.
    jwt, anonymous_config = _build_jwt_authenticators(options)
    if jwt is not None:
        tokens.append(AudienceAgnostic(_with_token_cache(jwt, success=_SUCCESS_TTL, failure=0.0), audiences))
    if options.authentication_token_webhook_config_file:
        tokens.append(_build_webhook_authenticator(options))
    return union.UnionAuthenticator(
        authenticators,
        tokens,
        anonymous=anonymous_config,
        api_audiences=audiences,
        run=jwt.run if jwt is not None else None,
    )


def check(options: AuthenticationOptions) -> None:
    """Checks that the flags are consistent.

    Raises: ValueError.
    """
    oidc = sorted(name for name in options.given if name.startswith("oidc-"))
    if options.authentication_config:
        if oidc:
            raise ValueError("authentication-config file and oidc-* flags are mutually exclusive")
    elif oidc and not (options.oidc_issuer_url and options.oidc_client_id):
        raise ValueError(
            "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set"
        )
    if options.enable_user_token_auth and not options.verification_key_files:
        raise ValueError("enable-user-token-auth needs service-account-key-file")
    if options.authentication_token_webhook_version not in ("v1", "v1beta1"):
        raise ValueError(
            "unsupported webhook authenticator version "
            f'"{options.authentication_token_webhook_version}", supported versions are "v1", "v1beta1"'
        )


def _build_jwt_authenticators(
    options: AuthenticationOptions,
) -> tuple[JWTAuthenticators | None, bool | frozenset[str]]:
    """Returns the JWT authenticators and the anonymous authentication setting.

    Raises: OSError, ValueError, UsageError.
    """
    if options.authentication_config:
        authenticators, anonymous_config = jwt_authenticators.load(
            options.authentication_config, options.service_account_issuers
        )
        if anonymous_config is None:
            return authenticators, options.anonymous_auth
        if "anonymous-auth" in options.given:
            raise ValueError(
                "--anonymous-auth flag cannot be set when anonymous field is configured in authentication "
                "configuration file"
            )
        paths = frozenset(condition.path for condition in anonymous_config.conditions)
        return authenticators, paths if paths and anonymous_config.enabled else anonymous_config.enabled
    if not options.oidc_issuer_url:
        return None, options.anonymous_auth
    for algorithm in options.oidc_signing_algs:
        if algorithm not in ALGORITHMS:
            raise ValueError(f'oidc: unsupported signing alg: "{algorithm}"')
    settings = _jwt_config_from_oidc_flags(options)
    problems = list(configuration.validate_jwt(settings, "oidc", options.service_account_issuers))
    configuration.raise_if_errors(problems, "--oidc-issuer-url")
    return jwt_authenticators.JWTAuthenticators(
        [settings], algorithms=options.oidc_signing_algs
    ), options.anonymous_auth


def _jwt_config_from_oidc_flags(options: AuthenticationOptions) -> configuration.JWTAuthenticator:
    """Converts the ``--oidc-*`` flags to the configuration file's format."""
    prefix = options.oidc_username_prefix
    if not prefix and options.oidc_username_claim != "email":
        prefix = options.oidc_issuer_url + "#"
    elif prefix == "-":
        prefix = ""
    groups = c.PrefixedClaimOrExpression()
    if options.oidc_groups_claim:
        groups = c.PrefixedClaimOrExpression(
            claim=options.oidc_groups_claim, prefix=options.oidc_groups_prefix
        )
    return c.JWTAuthenticator(
        issuer=c.Issuer(
            url=options.oidc_issuer_url,
            audiences=(options.oidc_client_id,),
            certificate_authority=Path(options.oidc_ca_file).read_text() if options.oidc_ca_file else "",
        ),
        claim_mappings=c.ClaimMappings(
            username=c.PrefixedClaimOrExpression(claim=options.oidc_username_claim, prefix=prefix),
            groups=groups,
        ),
        claim_validation_rules=tuple(
            c.ClaimValidationRule(claim=claim, required_value=value)
            for claim, value in options.oidc_required_claim.items()
        ),
    )


def _build_webhook_authenticator(options: AuthenticationOptions) -> interface.TokenAuthenticator:
    ttl = options.authentication_token_webhook_cache_ttl.total_seconds()
    authenticator = token_webhook.TokenWebhook(
        webhook_from_kubeconfig(options.authentication_token_webhook_config_file),
        options.authentication_token_webhook_version,
        options.audiences,
    )
    return _with_token_cache(authenticator, success=ttl, failure=ttl)


def _with_token_cache(
    authenticator: interface.TokenAuthenticator, *, success: float, failure: float
) -> interface.TokenAuthenticator:
    return token_cache.TokenCache(authenticator, success_ttl=success, failure_ttl=failure)


def build_token_issuer(
    options: AuthenticationOptions, store: Store, *, now: Callable[[], float] = time.time
) -> service_account_issuer.TokenIssuer | None:
    """Builds the service account token issuer, or returns None without a signing key.

    Raises: OSError, ValueError.
    """
    if not options.service_account_signing_key_file or not options.service_account_issuers:
        return None
    return service_account_issuer.TokenIssuer(
        options.service_account_issuers[0],
        service_account_keys.load_signing_key(options.service_account_signing_key_file),
        store,
        api_audiences=options.audiences,
        max_expiration=int(options.service_account_max_token_expiration.total_seconds()),
        extend_expiration=options.service_account_extend_token_expiration,
        now=now,
    )


def build_issuer_discovery(options: AuthenticationOptions) -> service_account_issuer.IssuerDiscovery | None:
    """Builds the OIDC discovery documents, or returns None unless the issuer is an HTTPS URL."""
    issuers = options.service_account_issuers
    if not issuers or not issuers[0].startswith("https://") or not options.verification_key_files:
        return None
    jwks_uri = options.service_account_jwks_uri or issuers[0].rstrip("/") + "/openid/v1/jwks"
    verification_keys = service_account_keys.load_verification_keys(options.verification_key_files)
    return service_account_issuer.IssuerDiscovery.build(issuers[0], jwks_uri, verification_keys)


def _lowercase_all(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(name.lower() for name in names)
