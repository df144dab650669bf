"""Turns users' files into text. Nothing is guessed or repaired: what cannot be read is an error.

Web pages and word processors leave characters that look like spaces or quotes. In a value they are kept. In
a name or an indentation they are an error, because the setting would silently belong to another key.
"""

import re
import unicodedata

import yaml

from kubeforge import errors

_LOOKALIKE_SPACE = "[\u00a0\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff]"
_CURLY_QUOTE = "[\u2018-\u201f]"
_LOOKALIKE = re.compile(f"{_LOOKALIKE_SPACE}|{_CURLY_QUOTE}")
_IN_YAML_KEY = re.compile(f"^{_CURLY_QUOTE}|{_LOOKALIKE_SPACE}$")
_IN_YAML_ENTRY = re.compile(rf"^(?:-|[\w./-]+:)?{_LOOKALIKE_SPACE}")
_IN_YAML_INDENTATION = re.compile(rf"\n *{_LOOKALIKE_SPACE}")
_IN_INI_NAME = re.compile(rf"^[^=#;]*?(?:{_LOOKALIKE.pattern})|^[^#;\"']*?{_LOOKALIKE_SPACE}(?= *\w+=)")
_TEMPLATE = re.compile(r"{[{%#]|^#jinja2:")
"""Jinja's delimiters, and the header with which a text chooses other ones."""


def is_template(value: str) -> bool:
    """Return whether Ansible would evaluate this text."""
    return bool(_TEMPLATE.search(value))


def decode(data: bytes, display_name: str) -> str:
    """Return the text of a UTF-8 file. `display_name` is its name in messages.

    Raises: errors.ConfigError.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise _encoding_error(display_name, error.object, error.start) from error
    if "\0" in text:
        raise _encoding_error(display_name, data, data.index(0))
    return text


def decode_yaml(data: bytes, display_name: str) -> str:
    """Like `decode`, with the encodings of YAML: UTF-8, and UTF-16 with a byte-order mark."""
    try:
        return str(yaml.reader.Reader(data).buffer)[:-1].removeprefix("\ufeff")  # The reader appends a NUL.
    except yaml.reader.ReaderError as error:
        if error.encoding == "utf-8":
            raise _encoding_error(display_name, data, error.position) from error
        if error.encoding != "unicode":
            raise errors.ConfigError([f"{display_name}: not valid UTF-16: {error.reason}"]) from error
        if b"\0" in data:
            raise _encoding_error(display_name, data, data.index(0)) from error
        # The error's own position is not counted in bytes.
        line = data.count(b"\n", 0, data.find(chr(error.character).encode())) + 1
        cause = f"it has the control character U+{error.character:04X}"
        raise errors.ConfigError([f"{display_name}:{line}: not valid YAML: {cause}"]) from error


def _encoding_error(display_name: str, data: bytes, position: int) -> errors.ConfigError:
    line, byte = data.count(b"\n", 0, position) + 1, data[position]
    cause = f"not UTF-8: the byte 0x{byte:02x} belongs to another encoding, such as UTF-16 or Windows-1252"
    if not byte:
        cause = "not UTF-8 text: it has a zero byte, as binary files and UTF-16 do"
    return errors.ConfigError([f"{display_name}:{line}: {cause}; save the file as UTF-8"])


def name_lookalike(text: str) -> str:
    """Return the name of the first character that only looks like a space or a quote, or nothing."""
    match = _LOOKALIKE.search(text)
    return f"U+{ord(match[0]):04X} ({unicodedata.name(match[0]).lower()})" if match else ""


def check_yaml_names(content: str, display_name: str) -> None:
    """Raise errors.ConfigError if an unquoted key or an indentation has a lookalike of a space or a quote."""
    if not _LOOKALIKE.search(content):
        return
    previous: yaml.Token | None = None
    try:
        for token in yaml.scan(content, yaml.SafeLoader):
            if isinstance(token, yaml.ScalarToken) and token.plain and token.start_mark and token.end_mark:
                start = token.start_mark
                source = content[start.index : token.end_mark.index]
                colon = previous.start_mark if isinstance(previous, yaml.ValueToken) else None
                is_value = colon is not None and colon.line == start.line
                if match := (
                    (not is_value and _IN_YAML_ENTRY.search(source))
                    or (isinstance(previous, yaml.KeyToken) and _IN_YAML_KEY.search(source))
                    or _IN_YAML_INDENTATION.search(source)
                ):
                    line_index = start.line + source.count("\n", 0, match.end())
                    raise _lookalike_error(display_name, line_index, match)
            if not isinstance(token, yaml.AnchorToken | yaml.TagToken):
                previous = token
    except yaml.YAMLError:
        return  # The caller parses the text next, and reports this.


def check_ini_names(content: str, display_name: str) -> None:
    """Like `check_yaml_names`, for the groups, hosts and variable names of an INI inventory."""
    for index, line in enumerate(content.splitlines() if _LOOKALIKE.search(content) else ()):
        if match := _IN_INI_NAME.search(line.strip()):
            raise _lookalike_error(display_name, index, match)


def _lookalike_error(display_name: str, line_index: int, match: re.Match[str]) -> errors.ConfigError:
    return errors.ConfigError(
        [
            f"{display_name}:{line_index + 1}: {name_lookalike(match[0][-1])} is neither a space nor a quote "
            "here, and would become part of a name; retype the line, or put the text in plain quotes"
        ]
    )
