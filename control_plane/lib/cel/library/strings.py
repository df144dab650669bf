"""The string functions, such as split, join, replace and quote. See `formatting` for format.

Source: cel-go ext/strings.go (version 2).
"""

from typing import Any

from control_plane.lib.cel import functions, limits
from control_plane.lib.cel.errors import CostLimitExceeded, EvaluationError
from control_plane.lib.cel.library import formatting
from control_plane.lib.cel.types import DYN, INT, STRING, list_of

_LOWER = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}
_UPPER = {code + 32: code for code in _LOWER}
_SPACE = "\t\n\v\f\r \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"  # noqa: E501
_QUOTE_ESCAPES = {
    "\a": "\\a", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v", "\\": "\\\\",
    '"': '\\"',
}  # fmt: skip


def _out_of_range_error(index: int) -> EvaluationError:
    return EvaluationError(f"index out of range: {index}")


def _check_result_size(length: int) -> None:
    """Rejects an oversized result before it is allocated."""
    if length > limits.MAX_TEXT:
        raise CostLimitExceeded


def _char_at(text: str, index: int) -> str:
    if not 0 <= index <= len(text):
        raise _out_of_range_error(index)
    return text[index : index + 1]


def _index_of(text: str, part: str, offset: int = 0) -> int:
    if offset < 0:
        raise _out_of_range_error(offset)
    return min(offset, len(text)) if part == "" else text.find(part, offset)


def _last_index_of(text: str, part: str, offset: int | None = None) -> int:
    if offset is None:
        return text.rfind(part)
    if offset < 0:
        raise _out_of_range_error(offset)
    if part == "":
        return min(offset, len(text))
    return text.rfind(part, 0, offset + len(part)) if offset < len(text) else -1


def _replace(text: str, old: str, new: str, count: int = -1) -> str:
    count = max(count, -1)
    replaced_count = text.count(old) if count < 0 else min(text.count(old), count)
    _check_result_size(len(text) + replaced_count * (len(new) - len(old)))
    return text.replace(old, new, count)


def _split(text: str, separator: str, count: int = -1) -> list[str]:
    if count == 0:
        return []
    if separator == "":
        if count < 0 or count >= len(text):
            return list(text)
        return [*text[: count - 1], text[count - 1 :]]
    return text.split(separator, count - 1 if count > 0 else -1)


def _join(texts: list[Any], separator: str = "") -> str:
    for text in texts:
        if type(text) is not str:
            raise EvaluationError("no such overload")
    _check_result_size(sum(map(len, texts)) + len(separator) * len(texts))
    return separator.join(texts)


def _substring(text: str, start: int, end: int | None = None) -> str:
    if end is not None and start > end:
        raise EvaluationError(f"invalid substring range. start: {start}, end: {end}")
    if not 0 <= start <= len(text):
        raise _out_of_range_error(start)
    if end is not None and not 0 <= end <= len(text):
        raise _out_of_range_error(end)
    return text[start:end]


def _quote(text: str) -> str:
    escaped_text = "".join(
        "\ufffd" if "\ud800" <= char <= "\udfff" else _QUOTE_ESCAPES.get(char, char) for char in text
    )
    return f'"{escaped_text}"'


def register(registry: functions.Registry) -> None:
    add_member = registry.add_member_function
    string_list = list_of(STRING)
    add_member("charAt", "string_char_at_int", (STRING, INT), STRING, _char_at)
    add_member("indexOf", "string_index_of_string", (STRING, STRING), INT, _index_of)
    add_member("indexOf", "string_index_of_string_int", (STRING, STRING, INT), INT, _index_of)
    add_member("lastIndexOf", "string_last_index_of_string", (STRING, STRING), INT, _last_index_of)
    add_member("lastIndexOf", "string_last_index_of_string_int", (STRING, STRING, INT), INT, _last_index_of)
    add_member("lowerAscii", "string_lower_ascii", (STRING,), STRING, lambda text: text.translate(_LOWER))
    add_member("upperAscii", "string_upper_ascii", (STRING,), STRING, lambda text: text.translate(_UPPER))
    add_member("replace", "string_replace_string_string", (STRING, STRING, STRING), STRING, _replace)
    add_member("replace", "string_replace_string_string_int", (STRING, STRING, STRING, INT), STRING, _replace)
    add_member("split", "string_split_string", (STRING, STRING), string_list, _split)
    add_member("split", "string_split_string_int", (STRING, STRING, INT), string_list, _split)
    add_member("substring", "string_substring_int", (STRING, INT), STRING, _substring)
    add_member("substring", "string_substring_int_int", (STRING, INT, INT), STRING, _substring)
    add_member("trim", "string_trim", (STRING,), STRING, lambda text: text.strip(_SPACE))
    add_member("join", "list_join", (string_list,), STRING, _join)
    add_member("join", "list_join_string", (string_list, STRING), STRING, _join)
    add_member("reverse", "string_reverse", (STRING,), STRING, lambda text: text[::-1])
    add_member("format", "string_format", (STRING, list_of(DYN)), STRING, formatting.format_text)
    registry.add("strings.quote", "strings_quote", (STRING,), STRING, _quote)
