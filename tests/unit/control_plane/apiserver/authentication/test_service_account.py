"""ServiceAccount tokens are issued, verified, and invalidated along with their bound objects."""

import base64
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from control_plane.api import memo
from control_plane.api.errors import StatusError
from control_plane.apiserver.authentication import (
    factory,
    legacy_token,
    service_account,
    service_account_issuer,
    service_account_keys,
    union,
)
from tests.unit.control_plane.apiserver.fake_store import FakeStore

ISSUER = "https://kubernetes.default.svc"
START = 1_800_000_000.0


class Clock:
    def __init__(self) -> None:
        self.now = START

    def __call__(self) -> float:
        return self.now


class Cluster:
    def __init__(self, path: Path, key: Any, **options: Any) -> None:
        self.clock = Clock()
        self.store = FakeStore()
        file = path / "sa.key"
        file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        self.options = factory.AuthenticationOptions(
            service_account_issuers=(ISSUER, "https://older.example"),
            service_account_key_files=(str(file),),
            service_account_signing_key_file=str(file),
            **options,
        )
        authenticator = factory.build_authenticator(self.options, self.store, now=self.clock)
        self.authenticator: union.UnionAuthenticator = authenticator
        built = factory.build_token_issuer(self.options, self.store, now=self.clock)
        assert built is not None
        self.issuer: service_account_issuer.TokenIssuer = built
        self.store.put("serviceaccounts", _object("web", "account-uid"))

    async def token(self, **spec: Any) -> str:
        request = {"spec": spec}
        response, _ = await self.issuer.request("shop", "web", request)
        return str(response["status"]["token"])


def _object(name: str, uid: str, namespace: str = "shop", **fields: Any) -> dict[str, Any]:
    metadata = {"name": name, "uid": uid}
    if namespace:
        metadata["namespace"] = namespace
    return {"metadata": metadata, **fields}


@pytest.fixture(params=["ec", "rsa"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Cluster:
    key = (
        ec.generate_private_key(ec.SECP256R1())
        if request.param == "ec"
        else rsa.generate_private_key(65537, 2048)
    )
    return Cluster(tmp_path, key)


@pytest.fixture
def ec_cluster(tmp_path: Path) -> Cluster:
    return Cluster(tmp_path, ec.generate_private_key(ec.SECP256R1()))


async def test_issued_token_authenticates_as_its_service_account(cluster: Cluster) -> None:
    result = await cluster.authenticator.authenticate_token(await cluster.token(), ())
    assert result is not None
    assert result.user.name == "system:serviceaccount:shop:web"
    assert result.user.uid == "account-uid"
    assert result.user.groups == (
        "system:serviceaccounts",
        "system:serviceaccounts:shop",
        "system:authenticated",
    )
    assert result.audiences == (ISSUER, "https://older.example")


async def test_token_header_and_claims_match_upstream_layout(ec_cluster: Cluster) -> None:
    ec_cluster.store.put("minions", _object("n1", "node-uid", ""))
    ec_cluster.store.put(
        "pods", _object("p", "pod-uid", spec={"serviceAccountName": "web", "nodeName": "n1"})
    )
    token = await ec_cluster.token(
        audiences=["vault"], boundObjectRef={"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": "pod-uid"}
    )
    header, claims = service_account.peek_token(token)
    assert header["alg"] == "ES256" and set(header) == {"alg", "kid"}
    assert claims["kubernetes.io"] == {
        "namespace": "shop",
        "serviceaccount": {"name": "web", "uid": "account-uid"},
        "pod": {"name": "p", "uid": "pod-uid"},
        "node": {"name": "n1", "uid": "node-uid"},
    }
    assert claims["aud"] == ["vault"] and claims["sub"] == "system:serviceaccount:shop:web"
    assert claims["exp"] - claims["iat"] == 3600 and claims["iss"] == ISSUER


async def test_pod_bound_token_is_invalid_once_pod_is_gone(ec_cluster: Cluster) -> None:
    pod = _object("p", "pod-uid", spec={"serviceAccountName": "web"})
    ec_cluster.store.put("pods", pod)
    token = await ec_cluster.token(boundObjectRef={"kind": "Pod", "apiVersion": "v1", "name": "p"})
    assert await ec_cluster.authenticator.authenticate_token(token, ())
    ec_cluster.store.remove("pods", "shop", "p")
    with pytest.raises(StatusError, match="invalidated"):
        await ec_cluster.authenticator.authenticate_token(token, ())
    ec_cluster.store.put("pods", _object("p", "another-uid", spec={"serviceAccountName": "web"}))
    with pytest.raises(StatusError, match=r"pod UID \(another-uid\) does not match"):
        await ec_cluster.authenticator.authenticate_token(token, ())


@pytest.mark.parametrize(
    ("after", "valid"),
    [
        pytest.param(0, True, id="fresh"),
        pytest.param(3600 + 59, True, id="within leeway"),
        pytest.param(3600 + 61, False, id="expired"),
        pytest.param(-61, False, id="not yet"),
    ],
)
async def test_token_is_valid_until_expiry_plus_one_minute_leeway(
    ec_cluster: Cluster, after: int, valid: bool
) -> None:
    token = await ec_cluster.token()
    ec_cluster.clock.now += after
    if valid:
        assert await ec_cluster.authenticator.authenticate_token(token, ())
    else:
        with pytest.raises(StatusError):
            await ec_cluster.authenticator.authenticate_token(token, ())


async def test_token_for_another_audience_is_rejected(ec_cluster: Cluster) -> None:
    token = await ec_cluster.token(audiences=["vault"])
    with pytest.raises(StatusError, match="is invalid for the target audiences"):
        await ec_cluster.authenticator.authenticate_token(token, ())
    result = await ec_cluster.authenticator.authenticate_token(token, ("vault", "other"))
    assert result is not None and result.audiences == ("vault",)


async def test_service_account_token_with_tampered_claims_returns_401(ec_cluster: Cluster) -> None:
    header, payload, signature = (await ec_cluster.token()).split(".")
    claims = msgspec.json.decode(base64.urlsafe_b64decode(payload + "=="))
    claims["kubernetes.io"]["serviceaccount"]["name"] = "admin"
    forged = base64.urlsafe_b64encode(msgspec.json.encode(claims)).rstrip(b"=").decode()
    with pytest.raises(StatusError) as caught:
        await ec_cluster.authenticator.authenticate_token(f"{header}.{forged}.{signature}", ())
    assert caught.value.code == 401


async def test_unsigned_service_account_token_is_rejected(ec_cluster: Cluster) -> None:
    _, payload, _ = (await ec_cluster.token()).split(".")
    none_header = base64.urlsafe_b64encode(b'{"alg":"none"}').rstrip(b"=").decode()
    with pytest.raises(StatusError):
        await ec_cluster.authenticator.authenticate_token(f"{none_header}.{payload}.", ())


def _pod_token_request_spec(cluster: Cluster) -> dict[str, Any]:
    """What a kubelet requests for a pod's default token."""
    cluster.store.put("pods", _object("p", "pod-uid", spec={"serviceAccountName": "web"}))
    return {"expirationSeconds": 3607, "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "p"}}


async def test_use_of_extended_token_after_warnafter_is_reported(ec_cluster: Cluster) -> None:
    token = await ec_cluster.token(**_pod_token_request_spec(ec_cluster))
    fresh_result = await ec_cluster.authenticator.authenticate_token(token, ())
    assert fresh_result is not None and not fresh_result.annotations
    ec_cluster.clock.now += 3607 + 60
    stale = await ec_cluster.authenticator.authenticate_token(token, ())
    assert stale is not None
    assert stale.annotations == {
        "authentication.k8s.io/stale-token": (
            "subject: system:serviceaccount:shop:web, seconds after warning threshold: 60"
        )
    }


def _legacy_token(cluster: Cluster, **claims: str) -> str:
    prefix = "kubernetes.io/serviceaccount/"
    defaults = {
        "iss": "kubernetes/serviceaccount",
        f"{prefix}namespace": "shop",
        f"{prefix}secret.name": "web-token",
        f"{prefix}service-account.name": "web",
        f"{prefix}service-account.uid": "account-uid",
        "sub": "system:serviceaccount:shop:web",
    }
    path = cluster.options.service_account_signing_key_file
    return service_account_keys.load_signing_key(path).sign({**defaults, **claims})


def _legacy_secret(token: str, **labels: str) -> dict[str, Any]:
    secret = _object("web-token", "secret-uid", data={"token": base64.b64encode(token.encode()).decode()})
    secret["metadata"]["labels"] = labels
    return secret


async def test_legacy_secret_token_is_valid_only_for_api_server_audience(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ec.generate_private_key(ec.SECP256R1()), api_audiences=("api",))
    token = _legacy_token(cluster)
    cluster.store.put("secrets", _legacy_secret(token))
    result = await cluster.authenticator.authenticate_token(token, ("vault", "api"))
    assert result is not None and result.audiences == ("api",)
    with pytest.raises(StatusError, match="is invalid for the target audiences"):
        await cluster.authenticator.authenticate_token(token, ("vault",))


async def test_legacy_secret_token_use_is_tracked_and_reported(ec_cluster: Cluster) -> None:
    token = _legacy_token(ec_cluster)
    store = ec_cluster.store
    store.put("secrets", _legacy_secret(token))
    manual = await ec_cluster.authenticator.authenticate_token(token, ())
    assert manual is not None
    assert manual.user.name == "system:serviceaccount:shop:web"
    assert manual.annotations == {
        "authentication.k8s.io/legacy-token": "system:serviceaccount:shop:web",
        "authentication.k8s.io/legacy-token-manual-secret": "web-token",
    }
    labels = store.get_object("secrets", "shop", "web-token")["metadata"]["labels"]
    assert labels == {"kubernetes.io/legacy-token-last-used": "2027-01-15"}
    writes = store.revision
    await ec_cluster.authenticator.authenticate_token(token, ())
    assert store.revision == writes, "once a day is enough"

    store.put("serviceaccounts", {**_object("web", "account-uid"), "secrets": [{"name": "web-token"}]})
    generated = await ec_cluster.authenticator.authenticate_token(token, ())
    assert generated is not None
    assert generated.annotations == {
        "authentication.k8s.io/legacy-token": "system:serviceaccount:shop:web",
        "authentication.k8s.io/legacy-token-autogenerated-secret": "web-token",
    }
    assert generated.warnings == (legacy_token.WARNING,)

    since = {legacy_token.INVALID_SINCE: "2027-01-01", legacy_token.LAST_USED: "2027-01-15"}
    store.put("secrets", _legacy_secret(token, **since))
    with pytest.raises(StatusError, match=r"the token in secret shop/web-token .* has been marked invalid"):
        await ec_cluster.authenticator.authenticate_token(token, ())
    store.put("secrets", _legacy_secret("another"))
    with pytest.raises(StatusError, match="Token does not match server's copy"):
        await ec_cluster.authenticator.authenticate_token(token, ())


async def test_legacy_secret_token_with_wrong_subject_is_rejected(ec_cluster: Cluster) -> None:
    token = _legacy_token(ec_cluster, sub="system:serviceaccount:shop:other")
    ec_cluster.store.put("secrets", _legacy_secret(token))
    with pytest.raises(StatusError, match="sub claim is invalid"):
        await ec_cluster.authenticator.authenticate_token(token, ())


async def test_kubelet_token_is_extended_but_reports_one_hour_expiry(ec_cluster: Cluster) -> None:
    response, _ = await ec_cluster.issuer.request(
        "shop", "web", {"spec": _pod_token_request_spec(ec_cluster)}
    )
    _, claims = service_account.peek_token(response["status"]["token"])
    assert claims["exp"] == int(START) + 365 * 24 * 3600
    assert claims["kubernetes.io"]["warnafter"] == int(START) + 3607
    assert response["status"]["expirationTimestamp"] == "2027-01-15T09:00:07Z"


@pytest.mark.parametrize(
    ("spec", "code", "text"),
    [
        pytest.param({"expirationSeconds": 60}, 422, "less than 10 minutes", id="too short"),
        pytest.param({"expirationSeconds": 2**33}, 422, "larger than 2^32", id="too long"),
        pytest.param(
            {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "x"}},
            404,
            "not found",
            id="no pod",
        ),
        pytest.param(
            {"boundObjectRef": {"kind": "ConfigMap", "apiVersion": "v1", "name": "x"}},
            400,
            "cannot bind token to object of type /v1, Kind=ConfigMap",
            id="wrong kind",
        ),
        pytest.param(
            {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "other"}},
            400,
            "different serviceaccount",
            id="other account's pod",
        ),
        pytest.param(
            {"boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "own", "uid": "old"}},
            409,
            "does not match the UID in record",
            id="recreated pod",
        ),
    ],
)
async def test_invalid_token_requests_are_rejected(
    ec_cluster: Cluster, spec: dict[str, Any], code: int, text: str
) -> None:
    ec_cluster.store.put("pods", _object("other", "uid", spec={"serviceAccountName": "default"}))
    ec_cluster.store.put("pods", _object("own", "uid", spec={"serviceAccountName": "web"}))
    with pytest.raises(StatusError) as caught:
        await ec_cluster.token(**spec)
    assert caught.value.code == code and text in caught.value.message


def test_oidc_discovery_publishes_public_signing_key_and_algorithm(ec_cluster: Cluster) -> None:
    discovery = factory.build_issuer_discovery(ec_cluster.options)
    assert discovery is not None
    configuration = msgspec.json.decode(discovery.configuration)
    assert configuration["id_token_signing_alg_values_supported"] == ["ES256"]
    (key,) = msgspec.json.decode(discovery.jwks)["keys"]
    assert key["kty"] == "EC" and key["crv"] == "P-256" and key["use"] == "sig"
    assert "d" not in key


@pytest.mark.parametrize("bound", [None, {"kind": "Secret", "apiVersion": "v1", "name": "s"}])
async def test_only_pod_bound_tokens_get_extended_expiration(ec_cluster: Cluster, bound: Any) -> None:
    ec_cluster.store.put("secrets", _object("s", "secret-uid"))
    _, claims = service_account.peek_token(
        await ec_cluster.token(expirationSeconds=3607, boundObjectRef=bound)
    )
    assert claims["exp"] - claims["iat"] == 3607


@pytest.mark.parametrize("claims", [b'{"iss": []}', b'{"iss": {}}'])
async def test_token_with_non_string_issuer_is_not_authenticated(ec_cluster: Cluster, claims: bytes) -> None:
    token = f"e30.{base64.urlsafe_b64encode(claims).decode().rstrip('=')}.e30"
    assert await ec_cluster.authenticator.authenticate_token(token, ()) is None


async def test_bound_tokens_are_checked_even_without_service_account_lookup(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ec.generate_private_key(ec.SECP256R1()), service_account_lookup=False)
    token = await cluster.token()
    assert await cluster.authenticator.authenticate_token(token, ())
    cluster.store.remove("serviceaccounts", "shop", "web")
    with pytest.raises(StatusError, match="not found"):
        await cluster.authenticator.authenticate_token(token, ())
    assert await cluster.authenticator.authenticate_token(_legacy_token(cluster), ())


async def test_admission_sees_a_token_request_with_its_defaults(ec_cluster: Any) -> None:
    admitted = []

    async def admit(request: dict[str, Any]) -> None:
        admitted.append((request["metadata"]["name"], bool(request["spec"]["audiences"])))

    await ec_cluster.issuer.request("shop", "web", {"spec": {}}, admit)
    assert admitted == [("web", True)]


async def test_clearing_caches_releases_the_deleted_pod_of_a_token(ec_cluster: Cluster) -> None:
    ec_cluster.store.put("pods", _object("p", "pod-uid", spec={"serviceAccountName": "web"}))
    token = await ec_cluster.token(boundObjectRef={"kind": "Pod", "apiVersion": "v1", "name": "p"})
    assert await ec_cluster.authenticator.authenticate_token(token, ())
    entry, unshared = ec_cluster.store.remove("pods", "shop", "p"), object()
    memo.clear_all_caches()
    assert sys.getrefcount(entry) == sys.getrefcount(unshared)
    with pytest.raises(StatusError, match="invalidated"):
        await ec_cluster.authenticator.authenticate_token(token, ())


async def test_token_is_bound_to_a_pod_that_was_just_recreated(ec_cluster: Cluster) -> None:
    spec = {"serviceAccountName": "web"}
    ec_cluster.store.put("pods", _object("db-0", "old", spec=spec))
    ec_cluster.store.unseen_writes.append(("pods", _object("db-0", "new", spec=spec)))
    token = await ec_cluster.token(boundObjectRef={"kind": "Pod", "name": "db-0", "uid": "new"})
    assert service_account.peek_token(token)[1]["kubernetes.io"]["pod"]["uid"] == "new"
