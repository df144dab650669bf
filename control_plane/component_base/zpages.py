"""Serves ``/statusz`` and ``/flagz``, as plain text or as API objects.

Source: KEP-4827, KEP-4828, k8s.io/apiserver/pkg/server/{statusz,flagz}.
"""

import json
import platform
import random
import time
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
import yaml

from control_plane import GIT_VERSION
from control_plane.api import errors

PATHS = ("/flagz", "/statusz")
#: The paths that need no authorization.
HEALTH_PATHS = ("/healthz*", "/readyz*", "/livez*")
_KINDS = {"/flagz": "Flagz", "/statusz": "Statusz"}
_GROUP = "config.k8s.io"
#: Versions of the objects, and whether they are deprecated.
_VERSIONS = {"v1beta1": False, "v1alpha1": True}
_TEXT = "text/plain; charset=utf-8"
_NOT_ACCEPTABLE = msgspec.json.encode(
    errors.not_acceptable(("application/json", "application/yaml", "text/plain")).status
)
#: The delimiter varies on purpose, to discourage parsing the text.
_DELIMITERS = (":", ": ", "=", " ")
#: Generic API paths, which /statusz omits.
_HIDDEN_PATHS = frozenset(("/api", "/apis", "/openapi", "/openid", "/.well-known"))


class Page(NamedTuple):
    """The HTTP response for a z-page."""

    status: int
    content_type: str
    body: bytes
    headers: tuple[tuple[str, str], ...] = ()


class Pages:
    """Renders a component's z-pages from its ``Values.texts`` flags and the other paths it serves."""

    def __init__(self, component: str, flags: Mapping[str, str], paths: Iterable[str] = ()) -> None:
        self._component = component
        self._flags = dict(sorted(flags.items()))
        directories = {f"/{path.split('/')[1]}" for path in (*PATHS, *paths) if path.strip("/")}
        self._paths = sorted(directories - _HIDDEN_PATHS)
        self._start_time = time.time()

    def render_page(self, path: str, accept: str) -> Page:
        """Renders one of ``PATHS`` for an Accept header, which may be empty."""
        kind = _KINDS[path]
        type_and_version = _negotiate_media_type(accept, kind)
        if type_and_version is None:
            return Page(406, "application/json", _NOT_ACCEPTABLE)
        media_type, version = type_and_version
        if media_type == "text/plain":
            lines = self._flag_lines() if path == "/flagz" else self._status_lines()
            page_header = (
                f"\n{self._component} {path[1:]}\n"
                "Warning: This endpoint is not meant to be machine parseable, has no formatting "
                "compatibility guarantees and is for debugging purposes only.\n"
            )
            return Page(200, _TEXT, (page_header + "\n" + "\n".join(lines) + "\n").encode())
        obj = {
            "kind": kind,
            "apiVersion": f"{_GROUP}/{version}",
            "metadata": {"name": self._component},
            **({"flags": self._flags} if path == "/flagz" else self._statusz_fields()),
        }
        text = (
            json.dumps(obj) + "\n"
            if media_type == "application/json"
            else yaml.safe_dump(obj, sort_keys=False)
        )
        warning = f"This version of the {path[1:]} endpoint is deprecated. Please use a newer version."
        headers = (("Warning", f'299 - "{warning}"'),) if _VERSIONS[version] else ()
        return Page(200, f"{media_type};g={_GROUP};v={version};as={kind}", text.encode(), headers)

    def _statusz_fields(self) -> dict[str, Any]:
        return {
            "startTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self._start_time)),
            "uptimeSeconds": int(time.time() - self._start_time),
            "goVersion": f"python{platform.python_version()}",
            "binaryVersion": GIT_VERSION.removeprefix("v"),
            "emulationVersion": ".".join(GIT_VERSION.removeprefix("v").split(".")[:2]),
            "paths": self._paths,
        }

    def _status_lines(self) -> list[str]:
        status = self._statusz_fields()
        minutes, seconds = divmod(status["uptimeSeconds"], 60)
        rows = (
            ("Started", time.strftime("%a %b %e %H:%M:%S UTC %Y", time.gmtime(self._start_time))),
            ("Up", f"{minutes // 60} hr {minutes % 60:02} min {seconds:02} sec"),
            ("Go version", status["goVersion"]),
            ("Binary version", status["binaryVersion"]),
            ("Emulation version", status["emulationVersion"]),
            ("Paths", " ".join(status["paths"])),
        )
        delimiter = random.choice(_DELIMITERS)
        return [f"{name}{delimiter} {text}" for name, text in rows]

    def _flag_lines(self) -> list[str]:
        delimiter = random.choice(_DELIMITERS)
        return [f"{name}{delimiter}{text}" for name, text in self._flags.items()]


def _negotiate_media_type(accept_header: str, kind: str) -> tuple[str, str] | None:
    """Returns the most preferred media type and version that is supported."""
    if not accept_header.strip():
        return "text/plain", ""
    accepted_types = []
    for media_range in accept_header.split(","):
        media_type, *parameters = (parameter.strip() for parameter in media_range.split(";"))
        accepted_types.append(
            (media_type, dict(parameter.split("=", 1) for parameter in parameters if "=" in parameter))
        )
    for media_type, options in sorted(accepted_types, key=lambda item: -_accept_quality_value(item[1])):
        if media_type in ("text/plain", "text/*", "*/*") and "as" not in options:
            return "text/plain", ""
        version = options.get("v", "")
        if (
            media_type in ("application/json", "application/yaml")
            and (options.get("g"), options.get("as")) == (_GROUP, kind)
            and version in _VERSIONS
        ):
            return media_type, version
    return None


def _accept_quality_value(options: Mapping[str, str]) -> float:
    try:
        return float(options.get("q", 1))
    except ValueError:
        return 0.0
