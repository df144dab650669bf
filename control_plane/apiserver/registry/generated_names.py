"""Generates object names from ``generateName``, and retries when a name is already in use.

Source: k8s.io/apiserver/pkg/storage/names/generate.go.
"""

import random
from collections.abc import Awaitable, Callable
from typing import Final

from control_plane.api import errors, meta

_ALPHABET: Final = "bcdfghjklmnpqrstvwxz2456789"
_MAX_BASE: Final = 58
_ATTEMPTS: Final = 8


def generate_name(base: str) -> str:
    return base[:_MAX_BASE] + "".join(random.choices(_ALPHABET, k=5))


async def create[Result](metadata: meta.Object, write: Callable[[], Awaitable[Result]]) -> Result:
    """Sets a generated name in ``metadata`` and calls ``write``, again with another name after a conflict."""
    name_prefix = metadata["generateName"]
    for attempt in range(_ATTEMPTS):
        metadata["name"] = generate_name(name_prefix)
        try:
            return await write()
        except errors.StatusError as error:
            if not errors.is_already_exists(error) or attempt == _ATTEMPTS - 1:
                raise
    raise AssertionError("unreachable")
