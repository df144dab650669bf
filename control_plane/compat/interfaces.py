"""Accepts objects that implement an internal interface under the method names of release 0.3.0.

Only the constructors and base classes in `ADAPTERS` do so. An object that has the current names is passed on
as it is, so its calls cost nothing extra.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from control_plane.compat import members

_STORE = {"wait_until_fresh": "fresh", "is_registered": "registered"}
_BACKEND = {"reclaim_space": "relieve", "pop_out_of_space_flag": "refused"}
_TOKEN_SOURCE = {"invalidate_token": "reject"}
_FRONT_PROXY = {"caller_from_headers": "caller", "is_front_proxy_only_certificate": "is_only_for_proxies"}
_LOGIND = {"acquire_inhibitor": "hold", "release_inhibitor": "let_go", "shutdown_events": "shutdowns"}
_GRPC_CALL = {"on_message": "message", "on_end": "ended", "is_buffer_full": "full"}


class _Adapter:
    """Presents an object under the current names of its methods."""

    def __init__(self, implementation: object, released_names: dict[str, str]) -> None:
        self._implementation = implementation
        self._released_names = released_names

    def __getattr__(self, name: str) -> object:
        return getattr(self._implementation, self._released_names.get(name, name))


class _StoreAdapter(_Adapter):
    async def fence(self, *args: object) -> bool:
        """Succeed, because a store of release 0.3.0 has no guarded writes that a fence could stop."""
        return True


def _adapt(
    released_names: dict[str, str], implementation: object, adapter: type[_Adapter] = _Adapter
) -> object:
    missing = {
        current: released
        for current, released in released_names.items()
        if not hasattr(implementation, current) and hasattr(implementation, released)
    }
    return adapter(implementation, missing) if missing else implementation


def _adapt_store(store: object) -> object:
    return _adapt(_STORE, store, _Adapter if hasattr(store, "fence") else _StoreAdapter)


def _adapt_logind_factory(factory: Callable[[object], object]) -> object:
    return lambda clock: _adapt(_LOGIND, factory(clock))


def _adapt_argument(parameter: str, adapt: Callable[[Any], object], cls: Any) -> None:
    """Pass one argument of the class's constructor through ``adapt``."""
    constructor = cls.__init__
    position = constructor.__code__.co_varnames.index(parameter)

    @functools.wraps(constructor)
    def construct(*args: object, **kwargs: object) -> None:
        if parameter in kwargs:
            kwargs[parameter] = adapt(kwargs[parameter])
        elif position < len(args):
            args = (*args[:position], adapt(args[position]), *args[position + 1 :])
        constructor(*args, **kwargs)

    cls.__init__ = construct


def _adapt_grpc_call_subclasses(base: Any) -> None:
    def connect_overrides(subclass: type) -> None:
        overriding_classes = subclass.__mro__[: subclass.__mro__.index(base)]
        for current, released in _GRPC_CALL.items():
            is_overridden = any(released in vars(cls) for cls in overriding_classes)
            if is_overridden and getattr(subclass, current) is getattr(base, current):
                setattr(subclass, current, members.ReleasedOverride(released))

    base.__init_subclass__ = classmethod(connect_overrides)


def _argument(parameter: str, released_names: dict[str, str]) -> Callable[[Any], None]:
    return functools.partial(_adapt_argument, parameter, functools.partial(_adapt, released_names))


_store_argument = functools.partial(_adapt_argument, "store", _adapt_store)

ADAPTERS: dict[str, tuple[str, Callable[[Any], None]]] = {
    "control_plane.apiserver.admission.objects": ("Objects", _store_argument),
    "control_plane.apiserver.admission.quota.status": ("QuotaStatusController", _store_argument),
    "control_plane.apiserver.apiextensions.controllers": ("Controllers", _store_argument),
    "control_plane.apiserver.authentication.user_token": ("UserTokenAuthenticator", _store_argument),
    "control_plane.apiserver.authorization.node": ("NodeAuthorizer", _store_argument),
    "control_plane.apiserver.endpoints.connect.connector": ("Connector", _store_argument),
    "control_plane.apiserver.storage.space_monitor": ("QuotaMonitor", _argument("backend", _BACKEND)),
    "control_plane.client.rest": ("_TokenClient", _argument("tokens", _TOKEN_SOURCE)),
    "control_plane.component_base.delegated_auth": ("DelegatedAuth", _argument("front_proxy", _FRONT_PROXY)),
    "control_plane.lib.grpc.connection": ("Call", _adapt_grpc_call_subclasses),
    "control_plane.node.kubelet.shutdown": (
        "Shutdown",
        functools.partial(_adapt_argument, "connect", _adapt_logind_factory),
    ),
}
"""For each module, a class and the function that changes it when the module is loaded."""
