"""User tokens are signed on the admin host, and are valid as long as their record exists."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.authentication import factory, union
from control_plane.lib.tls import certificates
from kubeforge.config.pki import Algorithm
from kubeforge.pki import user_token
from tests.unit.control_plane.apiserver.fake_store import FakeStore

NOW = datetime(2027, 1, 1, tzinfo=UTC)
RECORD = "kubeforge-user-0123456789"


class Setup:
    def __init__(self, directory: Path, algorithm: Algorithm = "ecdsa-p256") -> None:
        self.key = certificates.generate_key(algorithm)
        public = directory / "sa.pub"
        public.write_bytes(certificates.public_key_pem(self.key))
        self.store = FakeStore()
        self.put_token_record("uid-1")
        self.authenticator: union.UnionAuthenticator = factory.build_authenticator(
            factory.AuthenticationOptions(
                enable_user_token_auth=True,
                service_account_key_files=(str(public),),
                service_account_issuers=("https://kubernetes.default.svc",),
            ),
            self.store,
            now=NOW.timestamp,
        )

    def put_token_record(self, uid: str) -> None:
        self.store.put("configmaps", {"metadata": {"name": RECORD, "namespace": "kube-system", "uid": uid}})

    def token(self, **changes: Any) -> str:
        arguments = {"user": "ana", "groups": ("developers",), "record": RECORD, "uid": "uid-1"}
        arguments |= {"expires": NOW + timedelta(hours=8), **changes}
        return user_token.sign_user_token(arguments.pop("key", self.key), **arguments)

    async def authenticate(self, token: str) -> tuple[str, tuple[str, ...]]:
        result = await self.authenticator.authenticate_token(token, ())
        assert result is not None
        return result.user.name, result.user.groups

    async def is_rejected(self, token: str) -> bool:
        with pytest.raises(StatusError) as caught:
            await self.authenticate(token)
        return caught.value.code == 401


@pytest.mark.parametrize("algorithm", ["ecdsa-p256", "ecdsa-p384", "rsa-2048"])
async def test_user_token_yields_name_and_groups(tmp_path: Path, algorithm: Algorithm) -> None:
    setup = Setup(tmp_path, algorithm)
    assert await setup.authenticate(setup.token()) == ("ana", ("developers", "system:authenticated"))


async def test_user_token_stays_revoked_after_its_record_is_recreated(tmp_path: Path) -> None:
    setup = Setup(tmp_path)
    token = setup.token()
    await setup.authenticate(token)
    setup.store.remove("configmaps", "kube-system", RECORD)
    assert await setup.is_rejected(token)
    setup.put_token_record("uid-2")
    assert await setup.is_rejected(token)


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"expires": NOW}, id="expired"),
        pytest.param({"key": certificates.generate_key("ecdsa-p256")}, id="signed by somebody else"),
        pytest.param({"groups": ("system:masters",)}, id="Kubernetes' own group"),
        pytest.param({"user": "system:kube-scheduler"}, id="Kubernetes' own user"),
        pytest.param({"user": ""}, id="nobody"),
        pytest.param({"record": "kube-root-ca.crt"}, id="another ConfigMap"),
    ],
)
async def test_invalid_user_token_returns_401(tmp_path: Path, changes: dict[str, Any]) -> None:
    setup = Setup(tmp_path)
    assert await setup.is_rejected(setup.token(**changes))
