"""Authentication on a running server: OIDC providers, webhooks, files and anonymous access."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jwt
import pytest
import yaml
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

from tests.component.apiserver.access_webhook import AccessWebhook
from tests.component.apiserver.running_server import Launcher, RunningServer, write_key
from tests.support.service_logs import only_line
from tests.support.waiting import eventually

WHO_AM_I = "/apis/authentication.k8s.io/v1/selfsubjectreviews"
TOKEN_REVIEWS = "/apis/authentication.k8s.io/v1/tokenreviews"


class OidcProvider:
    """The provider's process and its keys."""

    def __init__(self, launcher: Launcher, directory: Path) -> None:
        self.state = directory / "provider.json"
        self.authority = launcher.authority.cafile.read_text()
        self._private: dict[str, Any] = {}
        self._jwks: list[dict[str, Any]] = []
        self.claims: dict[str, str] = {}
        certificate, key = launcher.authority.issue("openid-provider", usage="server")
        script = Path(__file__).parent / "openid_provider.py"
        self.process = subprocess.Popen(
            [sys.executable, str(script), certificate, key, str(self.state)],
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        self.url = f"https://127.0.0.1:{int(self.process.stdout.readline())}"
        self.issuer = self.url
        self.add_signing_key("first", "RS256")

    def add_signing_key(self, key_id: str, algorithm: str) -> None:
        """Adds a key that signs all further tokens."""
        if algorithm.startswith("ES"):
            curve = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1()}[algorithm]
            elliptic = ec.generate_private_key(curve)
            self._private[key_id] = elliptic
            public = ECAlgorithm.to_jwk(elliptic.public_key(), as_dict=True)
        else:
            private = rsa.generate_private_key(65537, 2048)
            self._private[key_id] = private
            public = RSAAlgorithm.to_jwk(private.public_key(), as_dict=True)
        public = {key: value for key, value in public.items() if key != "key_ops"}
        self._jwks.append({**public, "kid": key_id, "use": "sig", "alg": algorithm})
        self._write_state()

    def remove_signing_key(self, key_id: str) -> None:
        self._jwks = [key for key in self._jwks if key["kid"] != key_id]
        self._write_state()

    def _write_state(self) -> None:
        state = {"issuer": self.issuer, "url": self.url, "keys": self._jwks, "claims": self.claims}
        temporary = self.state.with_suffix(".new")
        temporary.write_text(json.dumps(state))
        temporary.replace(self.state)

    def publish(self, path: str, token: str) -> None:
        self.claims[path] = token
        self._write_state()

    def token(self, key_id: str = "first", algorithm: str = "RS256", **claims: Any) -> str:
        now = int(time.time())
        defaults = {"iss": self.issuer, "aud": "kube", "sub": "jane", "iat": now, "exp": now + 600}
        payload = {key: value for key, value in {**defaults, **claims}.items() if value is not None}
        return jwt.encode(payload, jwt.Key.load(self._private[key_id], algorithm), headers={"kid": key_id})

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


@pytest.fixture
def provider(launcher: Launcher, tmp_path: Path) -> Iterator[OidcProvider]:
    provider = OidcProvider(launcher, tmp_path)
    yield provider
    provider.close()


def authenticated_user(server: RunningServer, token: str) -> dict[str, Any] | None:
    """The user that the server authenticates the token as, or None for 401."""
    response = server.token(token).post(WHO_AM_I, {})
    if response.status == 401:
        return None
    assert response.status == 201, response.body
    user: dict[str, Any] = response.json["status"]["userInfo"]
    return user


def test_oidc_flags_authenticate_tokens_and_follow_key_rotation(
    launch: Launcher, provider: OidcProvider, tmp_path: Path
) -> None:
    server = launch(
        oidc_issuer_url=provider.issuer,
        oidc_client_id="kube",
        oidc_ca_file=str(launch.authority.cafile),
        oidc_username_claim="email",
        oidc_groups_claim="groups",
        oidc_groups_prefix="oidc:",
        oidc_required_claim="tenant=acme",
        oidc_signing_algs="RS256,ES256",
    )
    valid_claims: dict[str, Any] = {"email": "jane@example.com", "groups": ["dev"], "tenant": "acme"}
    eventually(
        lambda: authenticated_user(server, provider.token(**valid_claims)) is not None,
        "the provider was not found",
    )
    assert authenticated_user(server, provider.token(**valid_claims)) == {
        "username": "jane@example.com",
        "groups": ["oidc:dev", "system:authenticated"],
    }
    one_group = provider.token(**{**valid_claims, "groups": "ops"})
    assert (authenticated_user(server, one_group) or {})["groups"] == ["oidc:ops", "system:authenticated"]
    for invalid_claims in (
        {"aud": "others"},
        {"exp": int(time.time()) - 10},
        {"exp": None},
        {"nbf": int(time.time()) + 900},
        {"tenant": "evil"},
        {"tenant": None},
        {"email": None},
        {"email_verified": False},
        {"groups": [1]},
        {"iss": "https://elsewhere.example.com"},
    ):
        assert authenticated_user(server, provider.token(**{**valid_claims, **invalid_claims})) is None, (
            invalid_claims
        )
    review = {"spec": {"token": provider.token(**{**valid_claims, "tenant": "evil"})}}
    review_status = server.admin.post(TOKEN_REVIEWS, review).json["status"]
    assert not review_status.get("authenticated")
    assert (
        "oidc: required claim tenant value does not match. Got = evil, want = acme" in review_status["error"]
    )

    provider.add_signing_key("second", "ES256")
    assert authenticated_user(server, provider.token("second", "ES256", **valid_claims)) is not None
    provider.remove_signing_key("first")
    provider.add_signing_key("third", "RS256")
    assert authenticated_user(server, provider.token("third", **valid_claims)) is not None
    old_key_token = provider.token("first", **{**valid_claims, "sub": "later"})
    assert authenticated_user(server, old_key_token) is None, "a key that the provider withdrew"
    assert authenticated_user(server, provider.token("third", "RS384", **valid_claims)) is None, (
        "not an accepted algorithm"
    )
    metrics = server.admin.get("/metrics").body.decode()
    assert 'authentication_attempts{result="success"}' in metrics
    assert 'authenticated_user_requests{username="email_id"}' in metrics
    assert 'authentication_token_cache_request_total{status="miss"}' in metrics
    assert "apiserver_authentication_jwt_authenticator_latency_seconds_count" in metrics


def test_oidc_groups_are_fetched_from_distributed_claims(launch: Launcher, provider: OidcProvider) -> None:
    server = launch(
        oidc_issuer_url=provider.issuer,
        oidc_client_id="kube",
        oidc_ca_file=str(launch.authority.cafile),
        oidc_groups_claim="groups",
    )
    provider.publish("/groups/jane", provider.token(groups=["far"]))
    token = provider.token(
        _claim_names={"groups": "source"},
        _claim_sources={"source": {"endpoint": f"{provider.url}/groups/jane", "access_token": "x"}},
    )
    eventually(lambda: authenticated_user(server, token) is not None, "the provider was not found")
    user = authenticated_user(server, token)
    assert user == {"username": f"{provider.issuer}#jane", "groups": ["far", "system:authenticated"]}


def write_authentication_config(path: Path, *issuers: dict[str, Any], **extra: Any) -> str:
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": list(issuers),
        **extra,
    }
    temporary = path.with_suffix(".new")
    temporary.write_text(yaml.safe_dump(config))
    temporary.replace(path)
    return str(path)


def jwt_issuer_config(provider: OidcProvider, **extra: Any) -> dict[str, Any]:
    return {
        "issuer": {
            "url": provider.issuer,
            "audiences": ["kube", "other"],
            "audienceMatchPolicy": "MatchAny",
            "certificateAuthority": provider.authority,
        },
        "claimMappings": {"username": {"claim": "sub", "prefix": "a:"}},
        **extra,
    }


def test_authentication_config_maps_claims_with_cel_and_is_reloaded(
    launch: Launcher, provider: OidcProvider, tmp_path: Path
) -> None:
    path = tmp_path / "authentication.yaml"
    mapped = jwt_issuer_config(
        provider,
        claimMappings={
            "username": {"expression": "claims.sub + '@' + claims.realm.name"},
            "groups": {"expression": "claims.roles.map(r, 'role:' + r)"},
            "uid": {"expression": "claims.?id.orValue('none')"},
            "extra": [{"key": "example.com/tenant", "valueExpression": "claims.tenant"}],
        },
        claimValidationRules=[
            {"expression": "claims.exp - claims.iat <= 3600", "message": "an hour at most"},
            {"claim": "tenant", "requiredValue": "acme"},
        ],
        userValidationRules=[
            {"expression": "!user.username.startsWith('system:')", "message": "reserved"},
        ],
    )
    config = write_authentication_config(path, mapped)
    server = launch(authentication_config=config)
    valid_claims: dict[str, Any] = {
        "sub": "jane",
        "realm": {"name": "corp"},
        "roles": ["dev", "ops"],
        "tenant": "acme",
    }
    eventually(
        lambda: authenticated_user(server, provider.token(**valid_claims)) is not None,
        "the provider was not found",
    )
    assert authenticated_user(server, provider.token(**valid_claims, aud="other")) == {
        "username": "jane@corp",
        "uid": "none",
        "groups": ["role:dev", "role:ops", "system:authenticated"],
        "extra": {"example.com/tenant": ["acme"]},
    }
    now = int(time.time())
    for invalid_claims, reason in (
        (
            {"exp": now + 7200},
            "validation expression 'claims.exp - claims.iat <= 3600' failed: an hour at most",
        ),
        ({"sub": "system:masters"}, "failed: reserved"),
        ({"realm": None}, "error evaluating username claim expression: no such key: realm"),
        ({"roles": [1]}, "group claim expression"),
        ({"tenant": "evil"}, "required claim tenant value does not match"),
    ):
        token = provider.token(**{**valid_claims, **invalid_claims})
        assert authenticated_user(server, token) is None, invalid_claims
        review_status = server.admin.post(TOKEN_REVIEWS, {"spec": {"token": token}}).json["status"]
        assert reason in review_status["error"], review_status

    path.write_text("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\njwts: []\n")
    metric = "apiserver_authentication_config_controller_automatic_reloads_total"

    def has_reload_metric(status: str) -> bool:
        lines = server.admin.get("/metrics").body.decode().splitlines()
        return any(line.startswith(metric) and f'status="{status}"' in line for line in lines)

    eventually(lambda: has_reload_metric("failure"), "the bad file was not noticed")
    assert authenticated_user(server, provider.token(**valid_claims)) is not None
    write_authentication_config(path, jwt_issuer_config(provider))
    eventually(lambda: has_reload_metric("success"), "the file was not read again")
    assert (authenticated_user(server, provider.token(sub="joe")) or {})["username"] == "a:joe"


def test_authentication_config_supports_discovery_url_and_multiple_issuers(
    launch: Launcher, provider: OidcProvider, tmp_path: Path
) -> None:
    provider.issuer = "https://issuer.example.com/realm"
    provider.add_signing_key("first", "ES384")
    settings = jwt_issuer_config(provider)
    settings["issuer"]["discoveryURL"] = f"{provider.url}/discovery/here"
    absent = jwt_issuer_config(provider)
    absent["issuer"]["url"] = "https://127.0.0.1:1"
    config = write_authentication_config(tmp_path / "authentication.yaml", absent, settings)
    server = launch(authentication_config=config)
    token = provider.token("first", "ES384")
    eventually(lambda: authenticated_user(server, token) is not None, "the provider was not found")
    assert (authenticated_user(server, token) or {})["username"] == "a:jane"
    assert authenticated_user(server, provider.token("first", "ES384", iss="https://127.0.0.1:1")) is None


def test_anonymous_auth_can_be_limited_to_paths(launch: Launcher, tmp_path: Path) -> None:
    paths = {"enabled": True, "conditions": [{"path": "/livez"}, {"path": "/readyz"}]}
    config = write_authentication_config(tmp_path / "authentication.yaml", anonymous=paths)
    server = launch(authentication_config=config)
    assert server.anonymous.get("/livez").status == 200
    assert server.anonymous.get("/healthz").status == 401
    assert server.anonymous.get("/api/v1/namespaces").status == 401
    assert server.token("bad").get("/livez").status == 401
    disabled = write_authentication_config(tmp_path / "off.yaml", anonymous={"enabled": False})
    assert launch(authentication_config=disabled).anonymous.get("/livez").status == 401


@pytest.mark.parametrize(
    ("change", "said"),
    [
        pytest.param(
            {"issuer": {"url": "http://x", "audiences": ["a"]}}, "URL scheme must be https", id="http"
        ),
        pytest.param(
            {"issuer": {"url": "https://x", "audiences": ["a"], "egressSelectorType": "cluster"}},
            "egress selectors are not supported by KubeForge",
            id="egress",
        ),
        pytest.param(
            {"issuer": {"url": "https://kubernetes.default.svc.cluster.local", "audiences": ["a"]}},
            "URL must not overlap with disallowed issuers",
            id="own issuer",
        ),
        pytest.param(
            {"claimMappings": {"username": {"claim": "sub"}}},
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set",
            id="prefix",
        ),
        pytest.param(
            {"claimMappings": {"username": {"expression": "claims.email"}}},
            "claims.email_verified must be used in claimMappings.username.expression",
            id="email",
        ),
        pytest.param(
            {"claimValidationRules": [{"expression": "claims.a +"}]},
            "jwt[0].claimValidationRules[0].expression: Invalid value",
            id="expression",
        ),
        pytest.param({"issuer": {"urls": "https://x"}}, "unknown field", id="unknown"),
    ],
)
def test_invalid_authentication_config_gives_one_line_error_and_exit_1(
    launch: Launcher, tmp_path: Path, change: dict[str, Any], said: str
) -> None:
    defaults = {
        "issuer": {"url": "https://issuer.example.com", "audiences": ["kube"]},
        "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
    }
    config = write_authentication_config(tmp_path / "bad.yaml", {**defaults, **change})
    server = launch(wait=False, authentication_config=config)
    assert server.process.wait(60) == 1
    assert said in only_line(server.log)


def test_token_webhook_authenticates_and_responses_are_cached(
    launch: Launcher, launcher: Launcher, tmp_path: Path
) -> None:
    def respond(review: dict[str, Any]) -> dict[str, Any] | int:
        match review["spec"]["token"]:
            case "good":
                extra = {"example.com/team": ["red"]}
                user = {"username": "jane", "uid": "7", "groups": ["dev"], "extra": extra}
                return {"authenticated": True, "user": user}
            case "elsewhere":
                return {"authenticated": True, "user": {"username": "x"}, "audiences": ["elsewhere"]}
            case "broken":
                return 400
            case _:
                return {"authenticated": False, "error": "never heard of it"}

    webhook = AccessWebhook(launcher.authority, tmp_path, respond)
    try:
        server = launch(
            authentication_token_webhook_config_file=str(webhook.kubeconfig),
            authentication_token_webhook_version="v1",
        )
        assert authenticated_user(server, "good") == {
            "username": "jane",
            "uid": "7",
            "groups": ["dev", "system:authenticated"],
            "extra": {"example.com/team": ["red"]},
        }
        review = webhook.reviews[-1]
        assert (review["kind"], review["apiVersion"]) == ("TokenReview", "authentication.k8s.io/v1")
        assert review["spec"]["audiences"] == ["https://kubernetes.default.svc.cluster.local"]
        review_count = len(webhook.reviews)
        assert authenticated_user(server, "good") is not None
        assert len(webhook.reviews) == review_count, "the answer was kept"
        for invalid_token in ("elsewhere", "broken", "unknown"):
            assert authenticated_user(server, invalid_token) is None, invalid_token
        review_status = server.admin.post(TOKEN_REVIEWS, {"spec": {"token": "unknown"}}).json["status"]
        assert review_status["error"] == "[invalid bearer token, never heard of it]"
        other_audience = {"spec": {"token": "good", "audiences": ["else"]}}
        assert "authenticated" not in server.admin.post(TOKEN_REVIEWS, other_audience).json["status"]
    finally:
        webhook.close()


def test_token_auth_file_authenticates_static_tokens(launch: Launcher, tmp_path: Path) -> None:
    tokens = tmp_path / "tokens.csv"
    tokens.write_text('secret-1,jane,7,"dev,ops"\nsecret-2,joe,8\n')
    server = launch(token_auth_file=str(tokens))
    assert authenticated_user(server, "secret-1") == {
        "username": "jane",
        "uid": "7",
        "groups": ["dev", "ops", "system:authenticated"],
    }
    assert (authenticated_user(server, "secret-2") or {})["username"] == "joe"
    assert authenticated_user(server, "secret-3") is None
    tokens.write_text("secret,jane\n")
    failed_server = launch(wait=False, token_auth_file=str(tokens))
    assert failed_server.process.wait(60) == 1
    assert "must have at least 3 columns (token, user name, user uid), found 2" in failed_server.log


def test_legacy_service_account_token_use_is_tracked(
    apiserver: RunningServer, namespace: str, launcher: Launcher
) -> None:
    admin = apiserver.admin
    account = admin.get(f"/api/v1/namespaces/{namespace}/serviceaccounts/default").json
    prefix = "kubernetes.io/serviceaccount/"
    claims = {
        "iss": "kubernetes/serviceaccount",
        f"{prefix}namespace": namespace,
        f"{prefix}secret.name": "old",
        f"{prefix}service-account.name": "default",
        f"{prefix}service-account.uid": account["metadata"]["uid"],
        "sub": f"system:serviceaccount:{namespace}:default",
    }
    token = jwt.encode(claims, jwt.Key.load((launcher.folder / "sa.key").read_bytes(), "ES256"))
    secret = {
        "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "old", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "stringData": {"token": token},
    }
    secrets = f"/api/v1/namespaces/{namespace}/secrets"
    assert admin.post(secrets, secret).status == 201
    user = authenticated_user(apiserver, token) or {}
    assert user["username"] == f"system:serviceaccount:{namespace}:default"
    labels = admin.get(f"{secrets}/old").json["metadata"]["labels"]
    assert labels["kubernetes.io/legacy-token-last-used"]
    since = "/api/v1/namespaces/kube-system/configmaps/kube-apiserver-legacy-service-account-token-tracking"
    assert admin.get(since).json["data"]["since"]
    body = {"metadata": {"name": "default"}, "secrets": [{"name": "old"}]}
    accounts = f"/api/v1/namespaces/{namespace}/serviceaccounts/default"
    assert admin.merge_patch(accounts, body).status == 200
    response = apiserver.token(token).post(WHO_AM_I, {})
    assert "Use tokens from the TokenRequest API" in response.headers["Warning"]
    assert admin.request("DELETE", f"{secrets}/old").status == 200
    assert authenticated_user(apiserver, token) is None


def test_service_account_keys_and_issuers_can_be_rotated(launch: Launcher, tmp_path: Path) -> None:
    def new_key(name: str) -> tuple[str, str]:
        key = ec.generate_private_key(ec.SECP384R1())
        write_key(tmp_path / f"{name}.key", key)
        public = key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        (tmp_path / f"{name}.pub").write_bytes(public)
        return str(tmp_path / f"{name}.key"), str(tmp_path / f"{name}.pub")

    def issue(server: RunningServer) -> str:
        path = "/api/v1/namespaces/default/serviceaccounts/web/token"
        response = server.admin.post(path, {"spec": {}})
        assert response.status == 201, response.body
        token: str = response.json["status"]["token"]
        return token

    (old_key, old_public), (new, new_public) = new_key("old"), new_key("new")
    before = launch(
        service_account_issuer="https://old.example.com",
        service_account_key_file=old_public,
        service_account_signing_key_file=old_key,
    )
    account = {"metadata": {"name": "web"}}
    assert before.admin.post("/api/v1/namespaces/default/serviceaccounts", account).status == 201
    old_token = issue(before)
    before.stop()
    flags: dict[str, Any] = {
        "datastore": f"sqlite:///{before.folder}/store-{before.port}.sqlite",
        "service_account_signing_key_file": new,
    }
    during = launch(
        service_account_issuer="https://new.example.com,https://old.example.com",
        service_account_key_file=f"{new_public},{old_public}",
        **flags,
    )
    new_token = issue(during)
    assert jwt.decode(new_token, options={"verify_signature": False})["iss"] == "https://new.example.com"
    assert authenticated_user(during, old_token) is not None
    assert authenticated_user(during, new_token) is not None
    keys = during.admin.get("/openid/v1/jwks").json["keys"]
    assert {key["alg"] for key in keys} == {"ES384"} and len({key["kid"] for key in keys}) == 2
    during.stop()
    after = launch(
        service_account_issuer="https://new.example.com", service_account_key_file=new_public, **flags
    )
    assert authenticated_user(after, old_token) is None
    assert authenticated_user(after, new_token) is not None
