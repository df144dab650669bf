"""The three patches of the API: JSON patch, JSON merge patch and strategic merge patch, as pure functions.

Inputs are never changed; the result shares with them what the patch leaves alone. What a patch cannot do is a
`StatusError` with upstream's code: 400 for a patch that cannot be read, 422 for one that does not fit the
object.

Source: RFC 6902, RFC 6901, RFC 7386; kubernetes/apiserver pkg/endpoints/handlers/patch.go,
evanphx/json-patch, kubernetes/apimachinery pkg/util/strategicpatch/patch.go.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from control_plane.api import codec, errors, limits, meta, schema, strategic_merge

JSON_PATCH: Final = "application/json-patch+json"
MERGE_PATCH: Final = "application/merge-patch+json"
STRATEGIC_MERGE_PATCH: Final = "application/strategic-merge-patch+json"
APPLY_PATCH: Final = "application/apply-patch+yaml"

MAX_JSON_PATCH_OPERATIONS: Final = limits.JSON_PATCH_OPERATIONS
MAX_COPIED_BYTES: Final = limits.JSON_PATCH_COPIED_BYTES
#: The digits of a Go int. The limit also keeps Python's conversion fast.
_MAX_INDEX_DIGITS: Final = 19


class _Unprocessable(Exception):
    """A patch that does not fit the object; becomes 422."""


class _TestFailed(_Unprocessable):
    """A `test` operation found another value."""


def is_failed_test_operation(error: errors.StatusError) -> bool:
    """Whether `apply_json_patch` raised this error because a `test` operation found another value."""
    return isinstance(error.__cause__, _TestFailed)


def apply_json_patch(document: Any, operations: Any) -> Any:
    """RFC 6902 as upstream's library has it: the document with the operations applied in order.

    Beyond the standard, `replace` makes a map's missing key, `copy` of one copies null, a value that is left
    out is null, lists count from their end with negative positions, and the whole document can be replaced
    and tested, but not added, removed or moved.

    Raises: StatusError 400 for a malformed patch, 413 for too many operations, 422 for one that cannot be
    applied.
    """
    if operations is None:
        return document
    if not isinstance(operations, list):
        raise errors.bad_request(
            f"json: cannot unmarshal {_json_type(operations)} into Go value of type jsonpatch.Patch"
        )
    for operation in operations:
        if operation is not None and not isinstance(operation, dict):
            raise errors.bad_request(
                f"json: cannot unmarshal {_json_type(operation)} into Go value of type jsonpatch.Operation"
            )
    if len(operations) > MAX_JSON_PATCH_OPERATIONS:
        raise errors.request_entity_too_large(
            f"The allowed maximum operations in a JSON patch is {MAX_JSON_PATCH_OPERATIONS}, "
            f"got {len(operations)}"
        )
    copied_bytes = 0
    copier = _CopyOnWrite()
    try:
        for operation in operations:
            document, size = _apply_operation(document, operation or {}, copier)
            copied_bytes += size
            if copied_bytes > MAX_COPIED_BYTES:
                # A few dozen copies of ever larger parts would otherwise fill any memory.
                raise _Unprocessable(
                    f"Unable to complete the copy, the accumulated size increase of copy is {copied_bytes}, "
                    f"exceeding the limit {MAX_COPIED_BYTES}"
                )
    except RecursionError as error:
        raise _too_deep_error() from error
    except _Unprocessable as error:
        # Upstream does not tell the client which operation failed; the cause stays in the exception chain.
        message = "the server rejected our request due to an error in our request"
        raise errors.StatusError(422, "Invalid", message) from error
    return document


def _too_deep_error() -> errors.StatusError:
    return errors.bad_request("json: exceeded max depth")


class _CopyOnWrite:
    """Tracks the containers that this patch has copied, so that each is copied only once."""

    def __init__(self) -> None:
        # Keeping references prevents their IDs from being reused.
        self._copies: dict[int, Any] = {}

    def copy(self, container: Any) -> Any:
        if id(container) in self._copies:
            return container
        container_copy = container.copy()
        self._copies[id(container_copy)] = container_copy
        return container_copy


def _apply_operation(document: Any, operation: meta.Object, copier: _CopyOnWrite) -> tuple[Any, int]:
    """The changed document, and how many bytes were copied inside it."""
    name, value = operation.get("op"), operation.get("value")
    if name not in ("add", "remove", "replace", "move", "copy", "test"):
        raise _Unprocessable(f"Unexpected kind: {name if isinstance(name, str) else 'unknown'}")
    size = 0
    if name in ("move", "copy"):
        source = _parse_pointer(operation, "from", name)
        missing_message = f"{name} operation does not apply: doc is missing from path: {operation['from']}"
        location = source[-1] if name == "move" else operation["from"]
        error_prefix = f"error in {name} for {'path' if name == 'move' else 'from'}: '{location}'"
        value = _get_member(_resolve_parent(document, source, missing_message), source[-1], error_prefix)
        if name == "move":
            document = _modify_at_path(
                document, source, _remove_member, missing_message, error_prefix, copier
            )
        else:
            encoded_value = codec.encode(value)
            size = len(encoded_value)
            # Later operations may change one place and not the other.
            value = codec.decode_json(encoded_value)
    if name in ("replace", "test") and operation.get("path") == "":
        return _apply_to_root(document, value, name), 0
    tokens = _parse_pointer(operation, "path", name)
    missing_message = _missing_path_message(name, operation["path"])
    error_prefix = f"error in {'remove' if name == 'replace' else name} for path: '{operation['path']}'"
    if name == "test":
        if not _json_equal(
            _get_member(_resolve_parent(document, tokens, missing_message), tokens[-1], error_prefix), value
        ):
            raise _TestFailed(f"testing value {operation['path']} failed: test failed")
        return document, 0
    if name == "remove":
        return _modify_at_path(document, tokens, _remove_member, missing_message, error_prefix, copier), 0
    if name == "replace":
        key = f"replace operation does not apply: doc is missing key: {operation['path']}: missing value"
        _get_member(_resolve_parent(document, tokens, missing_message), tokens[-1], key, is_full_message=True)
    if name == "copy":
        error_prefix = "error while adding value during copy"
    change = _replace_member if name == "replace" else _add_member
    new_document = _modify_at_path(
        document,
        tokens,
        lambda parent, key: change(parent, key, value),
        missing_message,
        error_prefix,
        copier,
    )
    return new_document, size


def _apply_to_root(document: Any, value: Any, name: str) -> Any:
    if name == "test":
        if not _json_equal(document, value):
            raise _TestFailed("testing value  failed: test failed")
        return document
    if not isinstance(value, (dict, list)):
        raise _Unprocessable("replace operation value must be object or array: %!w(<nil>)")
    return value


def _missing_path_message(name: str, path: str) -> str:
    """Returns upstream's message for a missing parent, which depends on the operation."""
    if name == "test":
        return f"test operation does not apply: is missing path: {path}"
    path_label = "destination path" if name in ("move", "copy") else "path"
    path_text = f'"{path}"' if name in ("add", "remove") else path
    return f"{name} operation does not apply: doc is missing {path_label}: {path_text}"


def _parse_pointer(operation: meta.Object, field: str, name: str) -> tuple[str, ...]:
    """Splits a JSON pointer into tokens, ignoring any text before the first slash."""
    path = operation.get(field)
    if not isinstance(path, str):
        raise _Unprocessable(f"{name} operation failed to decode {field}: missing value")
    _, slash, rest = path.partition("/")
    if not slash:
        missing_message = _missing_path_message(name, path)
        if field == "from":
            missing_message = f"{name} operation does not apply: doc is missing from path: {path}"
        raise _Unprocessable(f"{missing_message}: missing value")
    return tuple(token.replace("~1", "/").replace("~0", "~") for token in rest.split("/"))


_INDEX: Final = re.compile(r"[+-]?[0-9]+")


def _parse_index(token: str, length: int) -> int:
    """A position below `length`; a negative one counts from the end."""
    if not _INDEX.fullmatch(token) or len(token) > _MAX_INDEX_DIGITS:
        raise _Unprocessable(f'strconv.Atoi: parsing "{token}": invalid syntax')
    index = int(token)
    if not -length <= index < length:
        raise _Unprocessable(f"Unable to access invalid index: {index}: invalid index referenced")
    return index % length


def _get_member(parent: Any, key: str, error_prefix: str, is_full_message: bool = False) -> Any:
    """Returns a member, or None for a missing map key.

    With `is_full_message`, `error_prefix` is the full error message.
    """
    if isinstance(parent, dict):
        return parent.get(key)
    try:
        return parent[_parse_index(key, len(parent))]
    except _Unprocessable as error:
        raise _Unprocessable(error_prefix if is_full_message else f"{error_prefix}: {error}") from error


def _resolve_parent(document: Any, tokens: tuple[str, ...], missing_message: str) -> Any:
    """The map or list that holds the last token's member."""
    for token in (None, *tokens[:-1]):
        if token is not None:
            document = _get_member(document, token, f"{missing_message}: missing value", is_full_message=True)
        if not isinstance(document, (dict, list)):
            raise _Unprocessable(f"{missing_message}: missing value")
    return document


def _modify_at_path(
    document: Any,
    tokens: tuple[str, ...],
    change: Callable[[Any, str], None],
    missing_message: str,
    error_prefix: str,
    copier: _CopyOnWrite,
) -> Any:
    """Applies `change` to the parent of the last token, copying the containers along the path."""
    if not isinstance(document, (dict, list)):
        raise _Unprocessable(f"{missing_message}: missing value")
    first_token, other_tokens = tokens[0], tokens[1:]
    if other_tokens:
        child = _get_member(document, first_token, f"{missing_message}: missing value", is_full_message=True)
        new_child = _modify_at_path(child, other_tokens, change, missing_message, error_prefix, copier)
        if new_child is not child:
            document = copier.copy(document)
            _replace_member(document, first_token, new_child)
        return document
    document = copier.copy(document)
    try:
        change(document, first_token)
    except _Unprocessable as error:
        raise _Unprocessable(f"{error_prefix}: {error}") from error
    return document


def _replace_member(parent: Any, key: str, value: Any) -> None:
    parent[key if isinstance(parent, dict) else _parse_index(key, len(parent))] = value


def _add_member(parent: Any, key: str, value: Any) -> None:
    if isinstance(parent, dict):
        parent[key] = value
    elif key == "-":
        parent.append(value)
    elif not _INDEX.fullmatch(key):
        raise _Unprocessable(
            f"value was not a proper array index: '{key}': strconv.Atoi: parsing \"{key}\": invalid syntax"
        )
    else:
        parent.insert(_parse_index(key, len(parent) + 1), value)


def _remove_member(parent: Any, key: str) -> None:
    if isinstance(parent, list):
        del parent[_parse_index(key, len(parent))]
    elif key in parent:
        del parent[key]
    else:
        raise _Unprocessable(f"Unable to remove nonexistent key: {key}: missing value")


def _json_equal(left: Any, right: Any) -> bool:
    """Equality of JSON texts: true is not 1, nor is 1 the same as 1.0."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left.keys() == right.keys() and all(
            _json_equal(item, right[key]) for key, item in left.items()
        )
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(_json_equal, left, right))
    return type(left) is type(right) and bool(left == right)


def apply_merge_patch(document: Any, patch: Any) -> Any:
    """RFC 7386, for a patch that is an object.

    Raises: StatusError 400 if the patch is no object.
    """
    if not isinstance(patch, dict):
        raise errors.bad_request(
            f"json: cannot unmarshal {_json_type(patch)} into Go value of type map[string]interface {{}}"
        )
    try:
        return _merge_patch_value(document, patch)
    except RecursionError as error:
        raise _too_deep_error() from error


def _merge_patch_value(target: Any, patch: Any) -> Any:
    if not isinstance(target, dict):
        return _without_nulls(patch)
    if not isinstance(patch, dict):
        return patch
    result = dict(target)
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = _merge_patch_value(result.get(key), value)
    return result


def _without_nulls(patch: Any) -> Any:
    """Removes nulls from the maps of a patch that has no target. Lists keep theirs."""
    if isinstance(patch, dict):
        return {key: _without_nulls(value) for key, value in patch.items() if value is not None}
    if isinstance(patch, list):
        return [_without_nulls(value) for value in patch]
    return patch


def _json_type(value: Any) -> str:
    for type_, name in (
        (bool, "bool"),
        (str, "string"),
        (list, "array"),
        (dict, "object"),
        ((int, float), "number"),
    ):
        if isinstance(value, type_):
            return name
    return "null"


def apply_strategic_merge_patch(
    document: meta.Object, patch: Any, kind: meta.GroupVersionKind
) -> meta.Object:
    """Kubernetes' own merge patch, which knows by the type's definition how each list merges.

    Raises: StatusError 415 for kinds without a definition (custom resources), 400 for a malformed patch.
    """
    definition_name = schema.definition_of(kind)
    if definition_name is None:
        raise errors.unsupported_media_type((JSON_PATCH, MERGE_PATCH, APPLY_PATCH))
    if not isinstance(patch, dict):
        raise errors.bad_request(
            f"json: cannot unmarshal {_json_type(patch)} into Go value of type map[string]interface {{}}"
        )
    try:
        return strategic_merge.merge(document, patch, definition_name)
    except RecursionError as error:
        raise _too_deep_error() from error
