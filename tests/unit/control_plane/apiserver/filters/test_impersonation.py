"""Who may impersonate which users and groups, and in which mode."""

from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.api.errors import StatusError
from control_plane.apiserver.authorization.interface import AuthorizationAttributes, Decision
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.filters.impersonation import Impersonate
from control_plane.apiserver.request import RequestInfo, UserInfo

LIST_PODS = RequestInfo(
    is_resource_request=True, path="/api/v1/pods", verb="list", version="v1", resource="pods"
)
AGENT = UserInfo(
    "system:serviceaccount:kube-system:agent",
    groups=("system:serviceaccounts",),
    extra={"authentication.kubernetes.io/node-name": ("n1",)},
)
ADMIN = UserInfo("admin")

type Question = tuple[str, str, str]


class Permissions:
    """Allows what is listed: verb, ``resource[.group][/subresource]``, name (``*``: any)."""

    def __init__(self, *allowed: Question) -> None:
        self._allowed = set(allowed)
        self.checks: list[Question] = []

    async def authorize(self, a: AuthorizationAttributes) -> Decision:
        resource = f"{a.resource}.{a.group}" if a.group else a.resource
        resource += f"/{a.subresource}" if a.subresource else ""
        self.checks.append((a.verb, resource, a.name))
        matches = {(a.verb, resource, a.name), (a.verb, resource, "ANY")} & self._allowed
        return Decision("allow" if matches else "no-opinion")


class Request:
    def __init__(self, headers: dict[str, Any]) -> None:
        self.headers = {
            key: ", ".join(value) if isinstance(value, list) else value for key, value in headers.items()
        }
        self._headers = headers
        self.raw_path = "/"

    def values(self, name: str) -> list[str]:
        value = self._headers.get(name, [])
        return value if isinstance(value, list) else [value]


async def impersonate(permissions: Permissions, requestor: UserInfo, /, **headers: Any) -> Exchange:
    request: Any = Request({f"impersonate-{key}": value for key, value in headers.items()})
    exchange = Exchange(request, LIST_PODS, {}, False)
    exchange.user = exchange.authenticated_user = requestor
    await Impersonate(permissions)(exchange)
    assert not any(key.startswith("impersonate-") for key in request.headers)
    return exchange


AUTH = "authentication.k8s.io"


@pytest.mark.parametrize(
    ("user", "wanted", "allowed", "constraint", "groups"),
    [
        pytest.param(
            ADMIN,
            {"user": "jane", "group": ["dev"]},
            [("impersonate", "users", "jane"), ("impersonate", "groups", "dev")],
            "",
            ("dev", "system:authenticated"),
            id="the old verb",
        ),
        pytest.param(
            ADMIN,
            {"user": "jane"},
            [
                ("impersonate-on:user-info:list", "pods", ""),
                ("impersonate:user-info", f"users.{AUTH}", "jane"),
            ],
            "impersonate:user-info",
            ("system:authenticated",),
            id="a user, for lists of pods",
        ),
        pytest.param(
            ADMIN,
            {"user": "system:serviceaccount:shop:web"},
            [
                ("impersonate-on:serviceaccount:list", "pods", ""),
                ("impersonate:serviceaccount", f"serviceaccounts.{AUTH}", "web"),
            ],
            "impersonate:serviceaccount",
            ("system:serviceaccounts", "system:serviceaccounts:shop", "system:authenticated"),
            id="a service account",
        ),
        pytest.param(
            ADMIN,
            {"user": "system:node:n2"},
            [
                ("impersonate-on:arbitrary-node:list", "pods", ""),
                ("impersonate:arbitrary-node", f"nodes.{AUTH}", "n2"),
            ],
            "impersonate:arbitrary-node",
            ("system:nodes", "system:authenticated"),
            id="any node",
        ),
        pytest.param(
            AGENT,
            {"user": "system:node:n1"},
            [
                ("impersonate-on:associated-node:list", "pods", ""),
                ("impersonate:associated-node", f"nodes.{AUTH}", "*"),
            ],
            "impersonate:associated-node",
            ("system:nodes", "system:authenticated"),
            id="the node it runs on",
        ),
        pytest.param(
            ADMIN,
            {"user": "system:anonymous"},
            [("impersonate", "users", "system:anonymous")],
            "",
            ("system:unauthenticated",),
            id="nobody",
        ),
        pytest.param(
            ADMIN,
            {"user": "jane", "uid": "7", "extra-example.com%2fteam": ["red"]},
            [
                ("impersonate", "users", "jane"),
                ("impersonate", f"uids.{AUTH}", "7"),
                ("impersonate", f"userextras.{AUTH}/example.com/team", "red"),
            ],
            "",
            ("system:authenticated",),
            id="uid and extra",
        ),
    ],
)
async def test_allowed_impersonation_mode_sets_user_and_groups(
    user: UserInfo,
    wanted: dict[str, Any],
    allowed: list[Question],
    constraint: str,
    groups: tuple[str, ...],
) -> None:
    exchange = await impersonate(Permissions(*allowed), user, **wanted)
    assert exchange.user.name == wanted["user"]
    assert exchange.user.groups == groups
    assert exchange.impersonation == constraint
    assert exchange.authenticated_user is user


@pytest.mark.parametrize(
    ("wanted", "allowed"),
    [
        pytest.param({"user": "jane"}, [("impersonate-on:user-info:list", "pods", "")], id="only the action"),
        pytest.param(
            {"user": "jane"}, [("impersonate:user-info", f"users.{AUTH}", "jane")], id="only the user"
        ),
        pytest.param(
            {"user": "jane", "group": ["system:masters"]},
            [
                ("impersonate-on:user-info:list", "pods", ""),
                ("impersonate:user-info", f"users.{AUTH}", "jane"),
                ("impersonate:user-info", f"groups.{AUTH}", "ANY"),
            ],
            id="masters, constrained",
        ),
        pytest.param(
            {"user": "jane", "group": ["dev"]}, [("impersonate", "users", "jane")], id="not its group"
        ),
        pytest.param(
            {"user": "system:node:n2"},
            [
                ("impersonate-on:associated-node:list", "pods", ""),
                ("impersonate:associated-node", f"nodes.{AUTH}", "*"),
            ],
            id="another node",
        ),
    ],
)
async def test_constrained_impersonation_needs_both_permissions(
    wanted: dict[str, Any], allowed: list[Question]
) -> None:
    with pytest.raises(StatusError) as raised:
        await impersonate(Permissions(*allowed), AGENT, **wanted)
    assert raised.value.code == 403


async def test_impersonating_groups_without_user_is_bad_request() -> None:
    with pytest.raises(StatusError, match="without impersonating a user name") as raised:
        await impersonate(Permissions(), ADMIN, group=["dev"])
    assert raised.value.code == 400
    expected = '&user.DefaultInfo{Name:"", UID:"", Groups:[]string{"dev"}, Extra:map[string][]string(nil)}'
    assert expected in raised.value.message


async def test_impersonating_many_groups_needs_one_wildcard_check() -> None:
    permissions = Permissions(
        ("impersonate-on:user-info:list", "pods", ""),
        ("impersonate:user-info", f"users.{AUTH}", "jane"),
        ("impersonate:user-info", f"groups.{AUTH}", "*"),
    )
    exchange = await impersonate(permissions, ADMIN, user="jane", group=["a", "b", "c", "d"])
    assert exchange.user.groups == ("a", "b", "c", "d", "system:authenticated")
    assert len(permissions.checks) == 3


async def test_request_without_impersonation_headers_skips_authorizer() -> None:
    permissions = Permissions()
    request: Any = SimpleNamespace(headers={"accept": "*/*"})
    exchange = Exchange(request, LIST_PODS, {}, False)
    exchange.user = ADMIN
    await Impersonate(permissions)(exchange)
    assert exchange.user is ADMIN and not permissions.checks


async def test_impersonate_extra_key_in_two_spellings_keeps_both_values() -> None:
    permissions = Permissions(
        ("impersonate", "users", "jane"), ("impersonate", f"userextras.{AUTH}/a.io/b", "ANY")
    )
    exchange = await impersonate(
        permissions, ADMIN, user="jane", **{"extra-a.io%2fb": "1", "extra-%61.io%2fb": "2"}
    )
    assert exchange.user.extra == {"a.io/b": ("1", "2")}


@pytest.mark.parametrize(
    ("key", "message"),
    [("a.io%2fb%20c", '"b c": Invalid path'), ("a_b%2fc", '"a_b": a lowercase RFC 1123 subdomain')],
)
async def test_constrained_impersonation_requires_a_valid_extra_key(key: str, message: str) -> None:
    permissions = Permissions(
        ("impersonate-on:user-info:list", "pods", ""), ("impersonate:user-info", f"users.{AUTH}", "jane")
    )
    with pytest.raises(StatusError, match=f"invalid key in extra .* Invalid value: {message}"):
        await impersonate(permissions, ADMIN, user="jane", **{f"extra-{key}": "x"})


async def test_each_request_counts_as_one_impersonation_attempt() -> None:
    def attempts() -> list[float]:
        name = "apiserver_impersonation_attempts_total"
        series = (("legacy", "allowed"), ("user-info", "denied"), ("", "denied"))
        return [
            REGISTRY.get_sample_value(name, {"mode": mode, "decision": decision}) or 0
            for mode, decision in series
        ]

    before = attempts()
    await impersonate(Permissions(("impersonate", "users", "jane")), ADMIN, user="jane")
    with pytest.raises(StatusError):
        await impersonate(Permissions(), ADMIN, user="jane")
    assert [new - old for new, old in zip(attempts(), before, strict=True)] == [1, 0, 1]
