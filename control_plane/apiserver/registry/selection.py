"""Parses the selectors, resource versions and continue tokens of list and watch requests.

Source: k8s.io/apiserver/pkg/storage (continue.go, selection_predicate.go), apimachinery
pkg/apis/meta/internalversion/validation, KEP-365 (chunked lists), KEP-3157 (watch-list).
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable

import msgspec

from control_plane.api import errors, jsontext, selectors
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import strategy as strategies
from control_plane.apiserver.registry.interface import ListOptions, WatchOptions
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.storage import watch_index
from control_plane.apiserver.storage.interface import Entry, Interest
from control_plane.apiserver.storage.watch_index import Property

EXACT = "Exact"
NOT_OLDER_THAN = "NotOlderThan"
INCONSISTENT = -1

_TOO_OLD = (
    "The provided continue parameter is too old to display a consistent list result. You can start a new "
    "list without the continue parameter, or use the continue token in this response to retrieve the "
    "remainder of the results. Continuing with the provided token results in an inconsistent list - objects "
    "that were created, modified, or deleted between the time the first chunk was returned and now may "
    "show up in the list."
)
_TOO_OLD_REVISION = "The resourceVersion for the provided list is too old."


class ContinueToken(msgspec.Struct, frozen=True):
    """The next page's key, relative to the list's prefix, and its revision, or -1 for the latest."""

    rv: int = 0
    v: str = ""
    start: str = ""


class ContinueExpired(StatusError):
    """410 whose ``metadata.continue`` lets the client go on with an inconsistent list."""

    def __init__(self, token: str) -> None:
        super().__init__(410, "Expired", _TOO_OLD)
        self.token = token

    @property
    def status(self) -> Object:
        return {**super().status, "metadata": {"continue": self.token}}


def encode_token(start_key: str, key_prefix: str, revision: int) -> str:
    """A token for the key at which the next page starts.

    The version comes first in the text, as upstream's struct has it.
    """
    start = start_key.removeprefix(key_prefix)
    text = msgspec.json.encode({"v": "meta.k8s.io/v1", "rv": revision, "start": start})
    return base64.urlsafe_b64encode(text).rstrip(b"=").decode()


def decode_token(token: str, key_prefix: str) -> tuple[str, int]:
    """The key to start at, and the revision to read (-1: newest).

    Raises:
        StatusError: 400 for a malformed token.
    """
    raw = b""
    try:
        raw = base64.urlsafe_b64decode(token + "=" * (-len(token) % 4))
        found = msgspec.json.decode(raw, type=ContinueToken)
    except (binascii.Error, ValueError, msgspec.DecodeError) as error:
        why = jsontext.syntax_error(raw) if raw else error
        raise errors.bad_request(
            f"invalid continue token: continue key is not valid: {why or error}"
        ) from error
    if found.v != "meta.k8s.io/v1":
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: server does not recognize this encoded "
            f"version {found.v}"
        )
    if found.rv == 0:
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: incorrect encoded start resourceVersion "
            "(version meta.k8s.io/v1)"
        )
    if not found.start:
        raise errors.bad_request(
            "invalid continue token: continue key is not valid: encoded start key empty "
            "(version meta.k8s.io/v1)"
        )
    start = found.start if found.start.startswith("/") else "/" + found.start
    # posixpath.normpath truncates at a zero byte in Python 3.11.0, which Ubuntu 22.04 ships.
    if not {"", ".", ".."}.isdisjoint(start[1:].split("/")):
        raise errors.bad_request(f"invalid continue token: continue key is not valid: {found.start}")
    return key_prefix + start[1:], found.rv


def expired(token_key: str, key_prefix: str, continued: bool) -> StatusError:
    """Builds the 410 error for a list whose revision has been compacted."""
    if not continued:
        return errors.resource_expired(_TOO_OLD_REVISION)
    return ContinueExpired(encode_token(token_key, key_prefix, INCONSISTENT))


def parse_revision(text: str, *, of_list: bool = True) -> int:
    """Parses a resourceVersion. An empty one is 0.

    Raises: StatusError for an invalid one, with code 400 in a list and 500 otherwise.
    """
    if not text:
        return 0
    if problem := revision_problem(text[:100]):
        told = f'resourceVersion: Invalid value: "{text[:100]}": {problem}'
        if not of_list:
            raise StatusError(500, "", told)
        raise errors.bad_request(f"invalid resource version: {told}")
    return int(text)


def revision_problem(text: str) -> str:
    """Returns upstream's parse error for a resourceVersion, or an empty string."""
    problem = ""
    if not (text.isascii() and text.isdigit()):
        problem = "invalid syntax"
    elif len(text) > 20 or int(text) >= 1 << 64:
        problem = "value out of range"
    return f'strconv.ParseUint: parsing "{text}": {problem}' if problem else ""


class Selection(msgspec.Struct, frozen=True):
    """Parsed selectors; ``matches`` is None when everything is selected. ``name`` and ``node`` are set when
    a field selector asks for one."""

    matches: Callable[[Entry], bool] | None
    name: str | None = None
    node: str = ""
    interest: Interest = watch_index.EVERYTHING


_EVERYTHING = Selection(None)


def select(label_text: str, field_text: str, strategy: Strategy) -> Selection:
    """Parses the label and field selectors.

    Raises: StatusError 400 for selectors that cannot be understood or ask for unknown fields.
    """
    if not label_text and not field_text:
        return _EVERYTHING
    try:
        labels = selectors.parse_labels(label_text) if label_text else selectors.EVERYTHING
        fields = selectors.parse_fields(field_text) if field_text else selectors.FieldSelector()
    except selectors.SelectorError as error:
        raise errors.bad_request(str(error)) from error
    problem = strategies.check_fields_known(strategy, [*{item.field: 0 for item in fields.requirements}])
    if problem:
        raise errors.bad_request(problem)
    name = fields.exact_match("metadata.name")
    node = fields.exact_match(watch_index.NODE_NAME) or ""
    if labels.empty and fields.empty:
        return _EVERYTHING
    interest = _interest(name, node, labels)
    if fields.empty:
        match_labels = labels.matches
        return Selection(lambda entry: match_labels(entry.labels), interest=interest)
    match_fields = _field_matcher(fields)
    if labels.empty:
        return Selection(match_fields, name, node, interest)
    return Selection(lambda entry: match_fields(entry) and labels.matches(entry.labels), name, node, interest)


def _interest(name: str | None, node: str, labels: selectors.LabelSelector) -> Interest:
    """Returns the index condition that is probably the most selective."""
    if name is not None:
        return Interest(Property("name"), name)
    if node:
        return Interest(Property("field", watch_index.NODE_NAME), node)
    if (exact := labels.first_exact_match) is not None:
        return Interest(Property("label", exact[0]), exact[1])
    return watch_index.EVERYTHING


def _field_matcher(fields: selectors.FieldSelector) -> Callable[[Entry], bool]:
    # Merged by field, so that matching takes no longer for thousands of terms.
    terms: dict[tuple[str, bool], set[str]] = {}
    for item in fields.requirements:
        terms.setdefault((item.field, item.operator == "="), set()).add(item.value)
    if any(equal and len(values) > 1 for (_, equal), values in terms.items()):
        return lambda entry: False
    requirements = [(field, equal, values) for (field, equal), values in terms.items()]

    def matches(entry: Entry) -> bool:
        for field, equal, values in requirements:
            if field == "metadata.name":
                found = entry.name
            elif field == "metadata.namespace":
                found = entry.namespace
            else:
                found = entry.fields.get(field, "")
            if (found in values) != equal:
                return False
        return True

    return matches


def check_list(options: ListOptions) -> None:
    """Validates the combination of list options.

    Raises: StatusError 422 for combinations that upstream refuses.
    """
    found: list[FieldError] = []
    match = options.resource_version_match
    if match:
        path = "resourceVersionMatch"
        if not options.resource_version:
            found.append(
                errors.field_forbidden(
                    path, "resourceVersionMatch is forbidden unless resourceVersion is provided"
                )
            )
        if options.continue_token:
            found.append(
                errors.field_forbidden(path, "resourceVersionMatch is forbidden when continue is provided")
            )
        if match not in (EXACT, NOT_OLDER_THAN):
            found.append(errors.field_not_supported(path, match, (EXACT, NOT_OLDER_THAN, "")))
        if match == EXACT and options.resource_version == "0":
            found.append(
                errors.field_forbidden(
                    path, 'resourceVersionMatch "exact" is forbidden for resourceVersion "0"'
                )
            )
    if options.send_initial_events is not None:
        found.append(errors.field_forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list"))
    if found:
        raise errors.invalid("ListOptions", "", found, "meta.k8s.io")


def check_watch(options: WatchOptions) -> None:
    """Validates the combination of watch options.

    Raises: StatusError 422 for combinations that upstream refuses.
    """
    found: list[FieldError] = []
    match = options.resource_version_match
    if options.send_initial_events is not None:
        if match != NOT_OLDER_THAN:
            found.append(
                errors.field_forbidden(
                    "resourceVersionMatch",
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
                )
            )
    elif match:
        found.append(
            errors.field_forbidden(
                "resourceVersionMatch",
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            )
        )
    if match and match != NOT_OLDER_THAN:
        found.append(errors.field_not_supported("resourceVersionMatch", match, (NOT_OLDER_THAN,)))
    # A watch that starts with the current state implies resourceVersionMatch.
    implied = options.send_initial_events is None and options.resource_version in ("", "0")
    if (match or implied) and options.continue_token:
        found.append(
            errors.field_forbidden(
                "resourceVersionMatch", "resourceVersionMatch is forbidden when continue is provided"
            )
        )
    if found:
        raise errors.invalid("ListOptions", "", found, "meta.k8s.io")
