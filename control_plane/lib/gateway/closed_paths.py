"""Builds the routes that keep the paths of a protected Ingress closed when it cannot be served; pure.

Without them, its requests would go to a shorter path of the host, which is often the same application without
the protection. The routes contain only short literal text, so that HAProxy cannot reject them in turn.
"""

import re

import msgspec

from control_plane.api.meta import Object, annotations_of, namespace_of
from control_plane.lib.gateway import limits
from control_plane.lib.gateway.annotations import Effect, classify
from control_plane.lib.gateway.model import FORBIDDEN, Route
from control_plane.lib.gateway.nginx import options, paths

_PATTERN_START = re.compile(r"\.?[*+?]|[(\[{|^$\\]")
#: A longer path is closed from this many characters on.
_PREFIX_LENGTH = 1024


class Protection(msgspec.Struct, frozen=True):
    """What the annotations of a rejected Ingress ask for."""

    chosen: options.Options
    restricts_paths: bool
    restricts_hosts: bool = False


def protection_of(ingress: Object) -> Protection:
    """Reads the annotations. An Ingress with too many of them to read counts as protected."""
    annotations = annotations_of(ingress)
    parsed_options, unread_annotations = options.parse(annotations, namespace_of(ingress))
    # Annotations without a prefix belong to no controller.
    keys = [key for key in unread_annotations if "/" in key]
    is_unknown = len(keys) > limits.INGRESS_ANNOTATIONS
    effects = set(classify({key: annotations[key] for key in keys[: limits.INGRESS_ANNOTATIONS]}).values())
    effects.discard(Effect.IGNORE)
    return Protection(
        parsed_options,
        restricts_paths=is_unknown
        or bool(effects)
        or parsed_options.restricts_path_access
        or parsed_options.needs_backend_tls
        or parsed_options.passthrough,
        restricts_hosts=is_unknown or Effect.DENY_HOST in effects or parsed_options.restricts_host_access,
    )


def literal_path_prefix(text: str) -> str:
    """Cuts an ``ImplementationSpecific`` path where other controllers would see a pattern or a glob."""
    return _PATTERN_START.split(text, maxsplit=1)[0]


def forbidden_route(text: str, path_type: str, *, is_regex: bool) -> Route:
    """Returns a route to ``FORBIDDEN`` for at least everything that a percent-encoded path could match."""
    if not text.startswith("/"):
        return Route("/", True, FORBIDDEN.name)
    if is_regex:
        return Route(text, True, FORBIDDEN.name, paths.literal_prefix_pattern(text)[:_PREFIX_LENGTH])
    if path_type == "ImplementationSpecific":
        text = literal_path_prefix(text)
    if len(text) > _PREFIX_LENGTH:
        start = re.sub(r"%.?\Z", "", text[:_PREFIX_LENGTH])
        return Route(text, True, FORBIDDEN.name, paths.literal_pattern(start))
    if path_type == "Prefix":
        text = text.rstrip("/") + "/"
    return Route(text, path_type != "Exact", FORBIDDEN.name)
