"""The authenticated user of a request to any component.

Source: k8s.io/apiserver/pkg/authentication/user.
"""

from collections.abc import Mapping

import msgspec


class UserInfo(msgspec.Struct, frozen=True):
    """An authenticated identity; ``extra`` carries e.g. ``authentication.kubernetes.io/pod-name``."""

    name: str
    uid: str = ""
    groups: tuple[str, ...] = ()
    extra: Mapping[str, tuple[str, ...]] = {}
