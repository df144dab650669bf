"""Expands ``$(VAR)`` references in commands, arguments and environment variables.

Source: kubernetes third_party/forked/golang/expansion.
"""

import re
from collections.abc import Callable, Iterable, Mapping

from control_plane.node.kubelet import limits


class TooLarge(ValueError):
    """The environment or command line is too large to start a process with."""

    def __init__(self) -> None:
        size = limits.EXPANDED_LENGTH >> 20
        super().__init__(f"the environment or command line is larger than {size} MiB once it is expanded")


#: An unclosed reference matches to the end of the text, so that no part of it is searched twice.
_REFERENCE = re.compile(r"\$(?:\$|\(([^)]*)(\)?))")


def expand(text: str, values: Mapping[str, str]) -> str:
    """Replaces ``$(NAME)`` where NAME has a value, and ``$$`` with ``$``. Raises TooLarge."""
    return expand_with_lookup(text, lambda name: values.get(name, f"$({name})"))


def expand_all(texts: Iterable[str], values: Mapping[str, str]) -> list[str]:
    """Expands each word of a command line.

    Raises: TooLarge.
    """
    expanded_texts, length = [], 0
    for text in texts:
        expanded_texts.append(expand(text, values))
        length += len(expanded_texts[-1])
        if length > limits.EXPANDED_LENGTH:
            raise TooLarge
    return expanded_texts


def expand_with_lookup(text: str, value_of: Callable[[str], str]) -> str:
    """Like ``expand``, but gets every value from ``value_of``.

    Raises: TooLarge.
    Source: kubernetes third_party/forked/golang/expansion/expand.go.
    """
    if "$" not in text:
        return text
    length = 0

    def replace_reference(match: re.Match[str]) -> str:
        nonlocal length
        value = value_of(match[1]) if match[2] else match[0].replace("$$", "$")
        length += len(value)
        if length > limits.EXPANDED_LENGTH:
            raise TooLarge
        return value

    return _REFERENCE.sub(replace_reference, text)
