"""Translates command-line flags into the options for authentication, authorization, storage and TLS."""

from datetime import timedelta

from control_plane.apiserver.authentication import factory as authentication
from control_plane.apiserver.authorization import factory as authorization
from control_plane.apiserver.server import options, sni_certificates, tls
from control_plane.apiserver.storage import factory as storage
from control_plane.apiserver.storage.interface import Backend
from control_plane.component_base.flags import Values


def authentication_options(values: Values) -> authentication.AuthenticationOptions:
    return authentication.AuthenticationOptions(
        anonymous_auth=values.get_bool("anonymous-auth"),
        client_ca_file=values.get_string("client-ca-file"),
        enable_bootstrap_token_auth=values.get_bool("enable-bootstrap-token-auth"),
        enable_user_token_auth=values.get_bool("enable-user-token-auth"),
        requestheader_client_ca_file=values.get_string("requestheader-client-ca-file"),
        requestheader_allowed_names=values.get_string_list("requestheader-allowed-names"),
        requestheader_username_headers=values.get_string_list("requestheader-username-headers"),
        requestheader_uid_headers=values.get_string_list("requestheader-uid-headers"),
        requestheader_group_headers=values.get_string_list("requestheader-group-headers"),
        requestheader_extra_headers_prefix=values.get_string_list("requestheader-extra-headers-prefix"),
        service_account_issuers=values.get_string_list("service-account-issuer"),
        service_account_key_files=values.get_string_list("service-account-key-file"),
        service_account_signing_key_file=values.get_string("service-account-signing-key-file"),
        service_account_lookup=values.get_bool("service-account-lookup"),
        service_account_max_token_expiration=timedelta(
            seconds=values.get_duration_seconds("service-account-max-token-expiration")
        ),
        service_account_extend_token_expiration=values.get_bool("service-account-extend-token-expiration"),
        service_account_jwks_uri=options.jwks_uri(values),
        api_audiences=values.get_string_list("api-audiences"),
        token_auth_file=values.get_string("token-auth-file"),
        authentication_token_webhook_config_file=values.get_string(
            "authentication-token-webhook-config-file"
        ),
        authentication_token_webhook_version=values.get_string("authentication-token-webhook-version"),
        authentication_token_webhook_cache_ttl=timedelta(
            seconds=values.get_duration_seconds("authentication-token-webhook-cache-ttl")
        ),
        authentication_config=values.get_string("authentication-config"),
        oidc_issuer_url=values.get_string("oidc-issuer-url"),
        oidc_client_id=values.get_string("oidc-client-id"),
        oidc_ca_file=values.get_string("oidc-ca-file"),
        oidc_username_claim=values.get_string("oidc-username-claim"),
        oidc_username_prefix=values.get_string("oidc-username-prefix"),
        oidc_groups_claim=values.get_string("oidc-groups-claim"),
        oidc_groups_prefix=values.get_string("oidc-groups-prefix"),
        oidc_required_claim=values.get_string_map("oidc-required-claim"),
        oidc_signing_algs=values.get_string_list("oidc-signing-algs"),
        given=values.explicitly_set,
    )


def authorization_options(values: Values) -> authorization.AuthorizationOptions:
    return authorization.AuthorizationOptions(
        mode=values.get_string_list("authorization-mode"),
        config=values.get_string("authorization-config"),
        policy_file=values.get_string("authorization-policy-file"),
        webhook_config_file=values.get_string("authorization-webhook-config-file"),
        webhook_version=values.get_string("authorization-webhook-version"),
        webhook_cache_authorized_ttl=values.get_duration_seconds(
            "authorization-webhook-cache-authorized-ttl"
        ),
        webhook_cache_unauthorized_ttl=values.get_duration_seconds(
            "authorization-webhook-cache-unauthorized-ttl"
        ),
        given=values.explicitly_set,
    )


def identity_header_prefixes(authn_options: authentication.AuthenticationOptions) -> tuple[str, ...]:
    """Returns the prefixes of the identity headers that a front proxy sets."""
    return (
        *authn_options.requestheader_username_headers,
        *authn_options.requestheader_uid_headers,
        *authn_options.requestheader_group_headers,
        *authn_options.requestheader_extra_headers_prefix,
    )


def make_backend(values: Values) -> Backend:
    return storage.create_backend(
        values.get_string_list("etcd-servers"),
        values.get_string("etcd-cafile"),
        values.get_string("etcd-certfile"),
        values.get_string("etcd-keyfile"),
        values.get_string("datastore"),
        lease_reuse_seconds=float(values.get_int("lease-reuse-duration-seconds")),
    )


def tls_settings(values: Values, advertise_address: str) -> tls.TLSSettings:
    ca_files = (values.get_string("client-ca-file"), values.get_string("requestheader-client-ca-file"))
    certificate, key = values.get_string("tls-cert-file"), values.get_string("tls-private-key-file")
    if not certificate:
        certificate, key = sni_certificates.ensure_self_signed_certificate(
            values.get_string("cert-dir"), advertise_address
        )
    return tls.TLSSettings(
        certificate_file=certificate,
        key_file=key,
        named=tuple(sni_certificates.parse(text) for text in values.get_string_list("tls-sni-cert-key")),
        client_ca_files=tuple(path for path in dict.fromkeys(ca_files) if path),
        min_version=values.get_string("tls-min-version"),
        cipher_suites=values.get_string_list("tls-cipher-suites"),
        http2=not values.get_bool("disable-http2-serving"),
    )
