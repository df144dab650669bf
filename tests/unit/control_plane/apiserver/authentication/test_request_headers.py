"""Front proxy authentication: header parsing, flag checks and the ConfigMap for extension API servers."""

import json
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.authentication import factory, interface
from control_plane.apiserver.bootstrap import authentication_info
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.authentication.authenticator_setup import NOW, Authority, Setup
from tests.unit.control_plane.apiserver.fake_store import FakeStore


async def proxied_user(tmp_path: Path, request_headers: dict[str, list[str]]) -> UserInfo:
    setup = Setup(tmp_path)
    request_headers = {"x-remote-user": ["jane"], **request_headers}
    headers = {name: ", ".join(values) for name, values in request_headers.items()}
    repeated = {name: values for name, values in request_headers.items() if len(values) > 1}
    certificate = setup.proxies.issue("front-proxy-client")
    user = await setup.authenticator.authenticate(interface.Credentials(certificate, headers, "", repeated))
    assert user is not None
    return user


async def test_first_of_repeated_user_and_uid_headers_wins(tmp_path: Path) -> None:
    user = await proxied_user(tmp_path, {"x-remote-user": ["jane", "joe"], "x-remote-uid": ["1", "2"]})
    assert (user.name, user.uid) == ("jane", "1")


async def test_empty_group_headers_are_ignored(tmp_path: Path) -> None:
    user = await proxied_user(tmp_path, {"x-remote-group": ["", "dev"]})
    assert user.groups == ("dev", "system:authenticated")


@pytest.mark.parametrize(
    ("keys", "extra"),
    [
        pytest.param(["a%2fb", "%61%2fb"], {"a/b": ("x", "x")}, id="two-spellings"),
        pytest.param(["a%2fb%zz"], {"a%2fb%zz": ("x",)}, id="malformed-escape"),
        pytest.param(["%fe", "%ff"], {"%fe": ("x",), "%ff": ("x",)}, id="not-utf-8"),
    ],
)
async def test_extra_keys_are_unescaped_without_losing_values(
    tmp_path: Path, keys: list[str], extra: dict[str, tuple[str, ...]]
) -> None:
    user = await proxied_user(tmp_path, {f"x-remote-extra-{key}": ["x"] for key in keys})
    assert user.extra == extra


def test_front_proxy_ca_that_is_also_a_client_ca_requires_allowed_names(tmp_path: Path) -> None:
    shared = Path(Authority("shared").write(tmp_path / "shared.crt"))
    bundle = Path(Authority("other").write(tmp_path / "bundle.crt"))
    bundle.write_text(bundle.read_text() + shared.read_text())
    store: Any = FakeStore()

    def build(*names: str) -> None:
        options = factory.AuthenticationOptions(
            client_ca_file=str(bundle),
            requestheader_client_ca_file=str(shared),
            requestheader_allowed_names=names,
        )
        factory.build_authenticator(options, store)

    build("front-proxy-client")
    with pytest.raises(ValueError, match="--requestheader-allowed-names must be specified"):
        build()


@pytest.mark.parametrize(
    ("present", "names"),
    [('["old"]', ["old", "new"]), ('["new"]', ["new"]), ("null", ["new"]), ("not JSON", ["new"])],
)
def test_authentication_config_map_merges_lists_of_all_api_servers(present: str, names: list[str]) -> None:
    key = "requestheader-allowed-names"
    assert (
        json.loads(authentication_info.merge_config_map_data({key: present}, {key: '["new"]'})[key]) == names
    )


def test_authentication_config_map_drops_expired_cas_of_other_servers(tmp_path: Path) -> None:
    old, new = (Path(Authority(name).write(tmp_path / name)).read_text() for name in ("old", "new"))
    existing, desired = {"client-ca-file": old}, {"client-ca-file": new}
    assert authentication_info.merge_config_map_data(existing, desired, NOW) == {"client-ca-file": old + new}
    assert authentication_info.merge_config_map_data(existing, desired, NOW + timedelta(days=2)) == desired
