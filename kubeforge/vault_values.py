"""Hides the values from Ansible vaults in text.

`inventory/vault_tracking.py` adds every value that this process decrypts. `terminal.escape` hides them in all
that is displayed. Code that writes a log, or that cuts or compares text, calls this module first.
"""

import base64
import contextlib
import difflib
import html
import itertools
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any
from urllib.parse import quote, quote_plus

MASK = "(hidden)"
MIN_LENGTH = 4
"""Shorter values occur in any text."""
_KEYWORDS = frozenset({"true", "false", "null", "none"})
_WORD = re.compile(r"[a-z]{1,7}|[0-9]{1,7}")
"""These are hidden only where they stand alone, because `(hidden)uction` would give `prod` away."""
_WORD_START = r"(?:(?<![A-Za-z0-9])|(?<=[\\-][a-z])|(?<=%[0-9A-F]{2}))"
_BASE64 = re.compile(r"(?:[\w+/-]{60,}+(?:\n[ \t]*+|\\n *+)(?=[\w+/-]{2}))*+[\w+/-]++={0,2}", re.ASCII)
_BASE64_DEPTH = 2
"""A Secret of a registry has a password in base64 within base64."""
_FOLD = r"(?:\s|\\++n|\\++(?=\s))+"
"""What stands for a space where YAML has broken a long value into lines, also within a JSON string."""
_FIELD = re.compile(r"[^:=]*+[:=] ?")

_values: set[str] = set()
_spellings: tuple[str, ...] = ()


def add(values: Iterable[str]) -> None:
    """Hide these values from now on. Each line counts by itself, since charts indent them."""
    global _spellings
    lines = {line.strip() for value in values for line in value.splitlines()}
    lines |= {line.strip() for value in lines for line in _decoded_text(value).splitlines()}
    new = {
        line
        for line in lines - _values
        if len(line) >= MIN_LENGTH and line.lower() not in _KEYWORDS and line not in MASK
    }
    _values.update(new)
    spellings = {twice for line in new for once in _quoted(line) for twice in _quoted(once)}
    _spellings = tuple(sorted(spellings.union(_spellings), key=lambda text: (-len(text), text)))


def forget() -> None:
    global _spellings
    _values.clear()
    _spellings = ()


def _decoded_text(value: str) -> str:
    """Return the text that a value holds in base64, which a chart may decode."""
    with contextlib.suppress(ValueError):
        text = base64.b64decode(value, validate=True).decode("ascii")
        return text if len(text) > 2 * MIN_LENGTH and "".join(text.split()).isprintable() else ""
    return ""


def _quoted(text: str) -> Iterator[str]:
    """Yield `text` as YAML, JSON, Go, Python, shells, URLs and HTML write it."""
    yield text
    if re.fullmatch(r"[1-9][0-9]{6,20}", text):  # Helm's templates print large numbers as floats.
        yield f"{text[0]}.{text[1:].rstrip('0')}".rstrip(".") + f"e+{len(text) - 1:02}"
    if text.isascii() and text.isalnum():
        return
    in_json = json.dumps(text, ensure_ascii=False)[1:-1]
    yield from (in_json, json.dumps(text)[1:-1], repr(text)[1:-1], repr(f'"{text}')[2:-1])
    yield re.sub("[<>&]", lambda match: f"\\u{ord(match[0]):04x}", in_json)
    yield re.sub(r"[^\x00-\x7e]", lambda match: _yaml_escape(match[0]), in_json)
    yield from (text.replace("'", apostrophe) for apostrophe in ("''", "'\\''", "'\"'\"'"))
    yield from (text.replace("%", "%%"), text.replace("$", "$$"))
    yield from (quote(text, safe, errors="replace") for safe in ("", "/"))
    yield quote_plus(text, errors="replace")
    yield html.escape(text).replace("&quot;", "&#34;").replace("&#x27;", "&#39;")


def _yaml_escape(character: str) -> str:
    code = ord(character)
    return f"\\x{code:02X}" if code < 0x100 else f"\\u{code:04X}" if code < 0x10000 else f"\\U{code:08X}"


def hide(text: str) -> str:
    """Replace the values in `text`, and any base64 that contains one. The number of lines stays the same."""
    return _hide(text, _BASE64_DEPTH) if _spellings and len(text) >= MIN_LENGTH else text


def _hide(text: str, depth: int) -> str:
    for spelling in _spellings:
        if " " in spelling:
            text = _hide_words(text, spelling.split())
        elif spelling not in text:
            continue
        elif _WORD.fullmatch(spelling):
            text = re.sub(rf"{_WORD_START}{spelling}(?![A-Za-z0-9])", MASK, text)
        else:
            text = text.replace(spelling, MASK)
    return _BASE64.sub(lambda match: _hide_base64(match[0], depth), text) if depth else text


def _hide_words(text: str, words: list[str]) -> str:
    if not all(word in text for word in words):
        return text
    pattern = _FOLD.join(map(re.escape, words))
    return re.sub(pattern, lambda match: re.sub(r"\S.*", MASK, match[0]), text)


def _hide_base64(word: str, depth: int) -> str:
    digits = re.sub(r"\\n|[\s=]", "", word).replace("-", "+").replace("_", "/")
    if len(digits) * 3 // 4 < MIN_LENGTH:
        return word
    # Other text, such as a path, can precede the encoded part.
    parts = (digits[start:] + "A" * (-len(digits[start:]) % 4) for start in range(4))
    text = b"\0".join(map(base64.b64decode, parts)).decode(errors="replace")
    return word if _hide(text, depth - 1) == text else re.sub(r"\S+", MASK, word)


def hide_in_data(data: Any) -> Any:
    """Hide the values in the strings of a JSON document, whose field names and numbers stay valid."""
    if not _spellings:
        return data
    if isinstance(data, dict):
        return {key: hide_in_data(item) for key, item in data.items()}
    if isinstance(data, list | tuple):
        return [hide_in_data(item) for item in data]
    return hide(data) if isinstance(data, str) else data


def diff(old: str, new: str) -> list[str]:
    """Return a unified diff without the values, and without what they replace.

    A password that was just changed is no longer in the vault, but works until the change is applied.
    """
    old_lines, new_lines = old.splitlines(), new.splitlines()
    shown_old, shown_new = (hide("\n".join(lines)).split("\n") for lines in (old_lines, new_lines))
    secret = {number for number, line in enumerate(new_lines) if shown_new[number] != line}
    hunks = list(difflib.SequenceMatcher(None, old_lines, new_lines).get_grouped_opcodes(2))
    changes = [change for change in itertools.chain(*hunks) if change[0] != "equal"]
    added = {number for *_, start, end in changes for number in range(start, end)}
    secret_fields = {_field(new_lines[number]) for number in secret & added} - {""}
    for _, old_start, old_end, start, end in changes:
        # The lines of one value follow each other, so a removed line beside them may have been its part.
        neighbors = (*shown_new[max(start - 1, 0) : start], *shown_new[end : end + 1])
        is_suspect = any(line.strip(" -") == MASK for line in neighbors) or secret & set(range(start, end))
        open_fields = {_field(new_lines[number]) for number in range(start, end) if number not in secret}
        for number in range(old_start, old_end):
            line, field = shown_old[number], _field(old_lines[number])
            if field in secret_fields:
                shown_old[number] = f"{_field(line)}(hidden, old)"
            elif is_suspect and (not field or field not in open_fields):
                shown_old[number] = f"{line[: len(line) - len(line.lstrip())]}(hidden, old)"
    lines = []
    for hunk in hunks:
        (_, old_start, _, start, _), (_, _, old_end, _, end) = hunk[0], hunk[-1]
        lines.append(f"@@ -{_range(old_start, old_end)} +{_range(start, end)} @@")
        for tag, old_start, old_end, start, end in hunk:
            lines += [f"-{line}" for line in shown_old[old_start:old_end] if tag != "equal"]
            lines += [f"{' ' if tag == 'equal' else '+'}{line}" for line in shown_new[start:end]]
    return lines


def _field(line: str) -> str:
    """Return the start of a line such as `name: value` or `name=value`, without the value."""
    match = _FIELD.match(line)
    return match[0] if match else ""


def _range(start: int, end: int) -> str:
    return str(end) if end - start == 1 else f"{start + (end > start)},{end - start}"
