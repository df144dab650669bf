"""User impersonation, including constrained impersonation.

Each constrained mode covers one kind of user with fixed groups, and only the verbs granted as
``impersonate-on:<mode>:<verb>``. The unrestricted ``impersonate`` verb is tried last. The first mode that is
allowed wins, and otherwise the first denial is reported.

Source: k8s.io/apiserver/pkg/endpoints/filters/impersonation, KEP-5284.
"""

import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from control_plane.api import errors, validation_names
from control_plane.apiserver import http
from control_plane.apiserver.authorization.interface import (
    AuthorizationAttributes,
    Authorizer,
    Decision,
    forbidden_error,
)
from control_plane.apiserver.filters import authorization
from control_plane.apiserver.filters.exchange import Exchange
from control_plane.apiserver.filters.impersonation_metrics import get_metrics
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.request import (
    ALL_AUTHENTICATED,
    ALL_UNAUTHENTICATED,
    ANONYMOUS,
    MASTERS_GROUP,
    UserInfo,
)
from control_plane.lib.tls import client_users

_EXTRA_HEADER_PREFIX = "impersonate-extra-"
_HEADERS = ("impersonate-user", "impersonate-uid", "impersonate-group", _EXTRA_HEADER_PREFIX)
_SERVICE_ACCOUNT = "system:serviceaccount:"
_NODE = "system:node:"
_NODES_GROUP = "system:nodes"
_AUTHENTICATION = "authentication.k8s.io"
_NODE_NAME = "authentication.kubernetes.io/node-name"
_ASSOCIATED_KEYS = "authentication.kubernetes.io/associated-node-keys"
#: With at least this many checks, a wildcard check is tried first.
_WILDCARD_CHECK_THRESHOLD = 4

#: Whether a mode applies to the impersonated user and the requester.
type _Filter = Callable[[UserInfo, UserInfo], bool]


class Impersonate:
    """Replaces the exchange's user when impersonation is asked for and allowed. Raises StatusError 403."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._modes = tuple(_Mode(authorizer, name, supports_request) for name, supports_request in _MODES)

    async def __call__(self, exchange: Exchange) -> None:
        request = exchange.request
        if "impersonate-" not in " ".join(request.headers):
            return
        target = parse_impersonation_headers(request)
        if target is None:
            return
        for header in [header for header in request.headers if header.startswith(_HEADERS)]:
            del request.headers[header]
        attributes = authorization.authorization_attributes(exchange.user, exchange.info)
        denial: errors.StatusError | None = None
        start_time = time.perf_counter()
        for mode in self._modes:
            if not mode.supports_request(target, exchange.user):
                continue
            try:
                exchange.user = await mode.check(target, attributes)
            except errors.StatusError as error:
                denial = denial or error
                continue
            exchange.impersonation = mode.constraint
            get_metrics().record_attempt(
                mode.metric_label, allowed=True, seconds=time.perf_counter() - start_time
            )
            return
        get_metrics().record_attempt("", allowed=False, seconds=time.perf_counter() - start_time)
        raise denial or errors.internal_error("all impersonation modes failed")


def parse_impersonation_headers(request: http.Request) -> UserInfo | None:
    """Returns the user in the impersonation headers.

    Raises: StatusError 400 if they lack a user name.
    """
    name = next(iter(request.values("impersonate-user")), "")
    uid = next(iter(request.values("impersonate-uid")), "")
    groups = tuple(request.values("impersonate-group"))
    user_extra = client_users.extra_from_headers(request.headers, (_EXTRA_HEADER_PREFIX,), request.values)
    if name:
        return UserInfo(name, uid, groups, user_extra)
    if uid or groups or user_extra:
        raise errors.bad_request(
            f"requested {_format_go_user(uid, groups, user_extra)} without impersonating a user name"
        )
    return None


def _format_go_user(uid: str, groups: Sequence[str], user_extra: Mapping[str, Sequence[str]]) -> str:
    """Formats a user as Go does."""

    def format_strings(values: Sequence[str]) -> str:
        return "{" + ", ".join(json.dumps(value) for value in values) + "}"

    groups_text = f"[]string{format_strings(groups)}" if groups else "[]string(nil)"
    extra_items = ", ".join(
        f"{json.dumps(key)}:[]string{format_strings(user_extra[key])}" for key in sorted(user_extra)
    )
    extra_text = f"map[string][]string{{{extra_items}}}" if user_extra else "map[string][]string(nil)"
    return f'&user.DefaultInfo{{Name:"", UID:{json.dumps(uid)}, Groups:{groups_text}, Extra:{extra_text}}}'


class _Mode:
    """An impersonation mode. The legacy mode has no name. ``constraint`` goes into the audit event."""

    def __init__(self, authorizer: Authorizer, name: str, supports: _Filter) -> None:
        self._authorizer = authorizer
        self._name = name
        self.supports_request = supports
        self.constraint = f"impersonate:{name}" if name else ""
        self._verb = self.constraint or "impersonate"
        self.metric_label = name or "legacy"
        self._api_group = _AUTHENTICATION if name else ""

    async def check(self, target: UserInfo, attributes: AuthorizationAttributes) -> UserInfo:
        """The user to act as. Raises StatusError 403."""
        if self._name:
            verb = f"impersonate-on:{self._name}:{attributes.verb}"
            await self._authorize(msgspec.structs.replace(attributes, verb=verb))
        requestor = attributes.user
        await self._authorize(self._username_attributes(requestor, target.name))
        if target.uid:
            await self._authorize(self._build_attributes(requestor, _AUTHENTICATION, "uids", target.uid))
        await self._check_groups(requestor, target)
        await self._check_extra(requestor, target)
        return UserInfo(target.name, target.uid, self._effective_groups(target), target.extra)

    async def _authorize(self, attributes: AuthorizationAttributes) -> None:
        if self._name == "associated-node":
            attributes = _without_node_identity(attributes, self._verb)
        decision = await self._authorize_with_metrics(attributes)
        if not decision.allowed:
            reason = ": ".join(filter(None, (decision.error, decision.reason)))
            raise forbidden_error(attributes, reason)

    def _build_attributes(
        self, user: UserInfo, group: str, resource: str, name: str, subresource: str = "", namespace: str = ""
    ) -> AuthorizationAttributes:
        return AuthorizationAttributes(
            user=user,
            verb=self._verb,
            is_resource_request=True,
            group=group,
            version="v1",
            resource=resource,
            subresource=subresource,
            name=name,
            namespace=namespace,
        )

    def _username_attributes(self, requestor: UserInfo, name: str) -> AuthorizationAttributes:
        account = _parse_service_account_username(name)
        if account is not None:
            namespace, account_name = account
            return self._build_attributes(
                requestor, self._api_group, "serviceaccounts", account_name, namespace=namespace
            )
        node = _parse_node_username(name)
        if node is not None and self._name:
            return self._build_attributes(requestor, self._api_group, "nodes", node)
        return self._build_attributes(requestor, self._api_group, "users", name)

    async def _check_groups(self, requestor: UserInfo, target: UserInfo) -> None:
        groups = target.groups
        if self._name:
            attributes = self._build_attributes(requestor, self._api_group, "groups", "")
            if "" in groups:
                raise forbidden_error(attributes, "impersonating the empty string group is not allowed")
            if MASTERS_GROUP in groups:
                attributes = self._build_attributes(requestor, self._api_group, "groups", MASTERS_GROUP)
                raise forbidden_error(attributes, "impersonating the system:masters group is not allowed")
            if len(groups) >= _WILDCARD_CHECK_THRESHOLD and await self._is_authorized(
                self._build_attributes(requestor, self._api_group, "groups", "*")
            ):
                return
        for group in groups:
            await self._authorize(self._build_attributes(requestor, self._api_group, "groups", group))

    async def _check_extra(self, requestor: UserInfo, target: UserInfo) -> None:
        if self._name:
            problem = next(_extra_field_errors(target), "")
            if problem:
                attributes = self._build_attributes(requestor, _AUTHENTICATION, "userextras", "")
                raise forbidden_error(attributes, problem)
            use_wildcard_check = (
                len(target.extra) >= _WILDCARD_CHECK_THRESHOLD
                or sum(map(len, target.extra.values())) >= _WILDCARD_CHECK_THRESHOLD
            )
            wildcard = self._build_attributes(requestor, _AUTHENTICATION, "userextras", "*", "*")
            if use_wildcard_check and await self._is_authorized(wildcard):
                return
        for key, values in target.extra.items():
            for value in values:
                await self._authorize(
                    self._build_attributes(requestor, _AUTHENTICATION, "userextras", value, key)
                )

    async def _is_authorized(self, attributes: AuthorizationAttributes) -> bool:
        return (await self._authorize_with_metrics(attributes)).allowed

    async def _authorize_with_metrics(self, attributes: AuthorizationAttributes) -> Decision:
        start_time = time.perf_counter()
        decision = await self._authorizer.authorize(attributes)
        elapsed = time.perf_counter() - start_time
        get_metrics().record_authorization_check(self.metric_label, allowed=decision.allowed, seconds=elapsed)
        return decision

    def _effective_groups(self, target: UserInfo) -> tuple[str, ...]:
        groups = target.groups
        account = _parse_service_account_username(target.name)
        if account is not None and not groups:
            groups = ("system:serviceaccounts", f"system:serviceaccounts:{account[0]}")
        elif self._name and _parse_node_username(target.name) is not None:
            groups = (_NODES_GROUP,)
        if target.name == ANONYMOUS:
            implied_group = ALL_UNAUTHENTICATED
        elif ALL_UNAUTHENTICATED in groups:
            return groups
        else:
            implied_group = ALL_AUTHENTICATED
        return groups if implied_group in groups else (*groups, implied_group)


def _without_node_identity(attributes: AuthorizationAttributes, verb: str) -> AuthorizationAttributes:
    """Removes the node's identity from the check, so that the rule must hold for any node."""
    user = attributes.user
    keys = UserInfo(user.name, user.uid, user.groups, {_ASSOCIATED_KEYS: tuple(sorted(user.extra))})
    name = "*" if attributes.verb == verb else attributes.name
    return msgspec.structs.replace(attributes, user=keys, name=name)


def _extra_field_errors(target: UserInfo) -> Iterator[str]:
    for key, values in target.extra.items():
        key_errors: list[errors.FieldError] = []
        common.validate_domain_prefixed_path(key, "extra.key", key_errors)
        if not key:
            yield "impersonating the empty string key in extra is not allowed"
        elif key_errors:
            causes = ", ".join(map(str, key_errors))
            causes = causes if len(key_errors) == 1 else f"[{causes}]"
            yield f"impersonating an invalid key in extra is not allowed: {causes}"
        elif key != key.lower():
            yield f'impersonating a non-lowercase key in extra is not allowed: "{key}"'
        elif not values:
            yield "impersonating empty values in extra is not allowed"
        elif "" in values:
            yield "impersonating the empty string value in extra is not allowed"


def _parse_service_account_username(name: str) -> tuple[str, str] | None:
    """Namespace and name of a service account's user name."""
    if not name.startswith(_SERVICE_ACCOUNT):
        return None
    namespace, separator, account = name[len(_SERVICE_ACCOUNT) :].partition(":")
    if not separator or validation_names.is_dns1123_label(namespace):
        return None
    return None if validation_names.is_dns1123_subdomain(account) else (namespace, account)


def _parse_node_username(name: str) -> str | None:
    """The node of a node's user name."""
    if not name.startswith(_NODE) or validation_names.is_dns1123_subdomain(name[len(_NODE) :]):
        return None
    return name[len(_NODE) :]


def _has_only_username(target: UserInfo) -> bool:
    return not (target.uid or target.groups or target.extra)


def _is_associated_node(target: UserInfo, requestor: UserInfo) -> bool:
    node = _parse_node_username(target.name)
    return (
        node is not None
        and _has_only_username(target)
        and _parse_service_account_username(requestor.name) is not None
        and requestor.extra.get(_NODE_NAME) == (node,)
    )


_MODES: tuple[tuple[str, _Filter], ...] = (
    ("associated-node", _is_associated_node),
    (
        "arbitrary-node",
        lambda target, _: _has_only_username(target) and _parse_node_username(target.name) is not None,
    ),
    (
        "serviceaccount",
        lambda target, _: (
            _has_only_username(target) and _parse_service_account_username(target.name) is not None
        ),
    ),
    (
        "user-info",
        lambda target, _: (
            _parse_node_username(target.name) is None and _parse_service_account_username(target.name) is None
        ),
    ),
    ("", lambda target, _: True),
)
