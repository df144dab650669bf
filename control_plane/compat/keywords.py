"""Wraps functions so that they also accept the keywords of an earlier release."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

_CACHE_METHODS = ("cache_clear", "cache_info")


def accept_released_keywords(function: Any, current_keywords: Mapping[str, str]) -> Any:
    """Wrap a function, coroutine function, cached function, static method or class method.

    The wrapper keeps the signature. ``current_keywords`` maps released keywords to current ones.
    """
    import inspect  # Slow to import, and not every program has a function to wrap.

    if isinstance(function, staticmethod | classmethod):
        return type(function)(accept_released_keywords(function.__func__, current_keywords))
    wrap = _wrap_coroutine_function if inspect.iscoroutinefunction(function) else _wrap_function
    wrapper = functools.update_wrapper(wrap(function, current_keywords), function)
    for name in _CACHE_METHODS:
        if hasattr(function, name):
            setattr(wrapper, name, getattr(function, name))
    return wrapper


def _wrap_function(function: Callable[..., Any], current_keywords: Mapping[str, str]) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        if not kwargs:
            return function(*args)
        return function(*args, **_translate(function, kwargs, current_keywords))

    return call


def _wrap_coroutine_function(
    function: Callable[..., Any], current_keywords: Mapping[str, str]
) -> Callable[..., Any]:
    async def call(*args: Any, **kwargs: Any) -> Any:
        if not kwargs:
            return await function(*args)
        return await function(*args, **_translate(function, kwargs, current_keywords))

    return call


def _translate(
    function: Callable[..., Any], kwargs: dict[str, Any], current_keywords: Mapping[str, str]
) -> dict[str, Any]:
    for released, current in current_keywords.items():
        if released in kwargs:
            if current in kwargs:
                raise TypeError(
                    f"{function.__qualname__}() got both {current!r} and its old name {released!r}"
                )
            kwargs[current] = kwargs.pop(released)
    return kwargs
