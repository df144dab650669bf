"""Parses the selectors and resource versions of list and watch requests.

Source: k8s.io/apiserver/pkg/storage (continue.go, selection_predicate.go), apimachinery
pkg/apis/meta/internalversion/validation, KEP-365 (chunked lists), KEP-3157 (watch-list).
"""

from collections.abc import Callable

import msgspec

from control_plane.api import errors, selectors
from control_plane.api.errors import FieldError, StatusError
from control_plane.apiserver.registry import strategy as strategies
from control_plane.apiserver.registry.interface import ListOptions, WatchOptions
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.storage import watch_index
from control_plane.apiserver.storage.interface import Entry, Interest
from control_plane.apiserver.storage.watch_index import PropertyIndex

EXACT = "Exact"
NOT_OLDER_THAN = "NotOlderThan"


def parse_revision(text: str, *, of_list: bool = True) -> int:
    """Parses a resourceVersion. An empty one is 0.

    Raises: StatusError for an invalid one, with code 400 in a list and 500 otherwise.
    """
    if not text:
        return 0
    if problem := revision_parse_error(text[:100]):
        message = f'resourceVersion: Invalid value: "{text[:100]}": {problem}'
        if not of_list:
            raise StatusError(500, "", message)
        raise errors.bad_request(f"invalid resource version: {message}")
    return int(text)


def revision_parse_error(text: str) -> str:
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


def parse_selectors(label_text: str, field_text: str, strategy: Strategy) -> Selection:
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
    problem = strategies.unsupported_field_error(strategy, [*{item.field: 0 for item in fields.requirements}])
    if problem:
        raise errors.bad_request(problem)
    if "spec.host" in field_text:  # An old name for a pod's spec.nodeName.
        fields = _with_node_name_alias(fields) if "spec.restartPolicy" in strategy.field_names else fields
    name = fields.requires_exact_match("metadata.name")
    node = fields.requires_exact_match(watch_index.NODE_NAME) or ""
    if labels.is_empty and fields.is_empty:
        return _EVERYTHING
    watch_filter = _most_selective_index(name, node, labels)
    if fields.is_empty:
        match_labels = labels.matches
        return Selection(lambda entry: match_labels(entry.labels), interest=watch_filter)
    match_fields = _field_matcher(fields)
    if labels.is_empty:
        return Selection(match_fields, name, node, watch_filter)
    return Selection(
        lambda entry: match_fields(entry) and labels.matches(entry.labels), name, node, watch_filter
    )


def _with_node_name_alias(fields: selectors.FieldSelector) -> selectors.FieldSelector:
    requirements = tuple(
        msgspec.structs.replace(item, field=watch_index.NODE_NAME) if item.field == "spec.host" else item
        for item in fields.requirements
    )
    return selectors.FieldSelector(requirements)


def _most_selective_index(name: str | None, node: str, labels: selectors.LabelSelector) -> Interest:
    """Returns the index condition that is probably the most selective."""
    if name is not None:
        return Interest(PropertyIndex("name"), name)
    if node:
        return Interest(PropertyIndex("field", watch_index.NODE_NAME), node)
    if (exact_match := labels.first_exact_match) is not None:
        return Interest(PropertyIndex("label", exact_match[0]), exact_match[1])
    return watch_index.EVERYTHING


def _field_matcher(fields: selectors.FieldSelector) -> Callable[[Entry], bool]:
    # Merged by field, so that matching takes no longer for thousands of terms.
    terms: dict[tuple[str, bool], set[str]] = {}
    for item in fields.requirements:
        terms.setdefault((item.field, item.operator == "="), set()).add(item.value)
    if any(is_equal and len(values) > 1 for (_, is_equal), values in terms.items()):
        return lambda entry: False
    requirements = [(field, is_equal, values) for (field, is_equal), values in terms.items()]

    def matches(entry: Entry) -> bool:
        for field, is_equal, values in requirements:
            if field == "metadata.name":
                actual_value = entry.name
            elif field == "metadata.namespace":
                actual_value = entry.namespace
            else:
                actual_value = entry.fields.get(field, "")
            if (actual_value in values) != is_equal:
                return False
        return True

    return matches


def check_list_options(options: ListOptions) -> None:
    """Validates the combination of list options.

    Raises: StatusError 422 for combinations that upstream refuses.
    """
    field_errors: list[FieldError] = []
    match = options.resource_version_match
    if match:
        path = "resourceVersionMatch"
        if not options.resource_version:
            field_errors.append(
                errors.field_forbidden(
                    path, "resourceVersionMatch is forbidden unless resourceVersion is provided"
                )
            )
        if options.continue_token:
            field_errors.append(
                errors.field_forbidden(path, "resourceVersionMatch is forbidden when continue is provided")
            )
        if match not in (EXACT, NOT_OLDER_THAN):
            field_errors.append(errors.field_not_supported(path, match, (EXACT, NOT_OLDER_THAN, "")))
        if match == EXACT and options.resource_version == "0":
            field_errors.append(
                errors.field_forbidden(
                    path, 'resourceVersionMatch "exact" is forbidden for resourceVersion "0"'
                )
            )
    if options.send_initial_events is not None:
        field_errors.append(
            errors.field_forbidden("sendInitialEvents", "sendInitialEvents is forbidden for list")
        )
    if field_errors:
        raise errors.invalid("ListOptions", "", field_errors, "meta.k8s.io")


def check_watch_options(options: WatchOptions) -> None:
    """Validates the combination of watch options.

    Raises: StatusError 422 for combinations that upstream refuses.
    """
    field_errors: list[FieldError] = []
    match = options.resource_version_match
    if options.send_initial_events is not None:
        if match != NOT_OLDER_THAN:
            field_errors.append(
                errors.field_forbidden(
                    "resourceVersionMatch",
                    "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
                )
            )
    elif match:
        field_errors.append(
            errors.field_forbidden(
                "resourceVersionMatch",
                "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            )
        )
    if match and match != NOT_OLDER_THAN:
        field_errors.append(errors.field_not_supported("resourceVersionMatch", match, (NOT_OLDER_THAN,)))
    # A watch that starts with the current state implies resourceVersionMatch.
    is_implied = options.send_initial_events is None and options.resource_version in ("", "0")
    if (match or is_implied) and options.continue_token:
        field_errors.append(
            errors.field_forbidden(
                "resourceVersionMatch", "resourceVersionMatch is forbidden when continue is provided"
            )
        )
    if field_errors:
        raise errors.invalid("ListOptions", "", field_errors, "meta.k8s.io")
