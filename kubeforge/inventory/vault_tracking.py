"""Passes everything that Ansible decrypts to `kubeforge.vault_values`.

Inline values, variable files, lookups and the `unvault` filter all end in `VaultLib.decrypt`.
"""

import contextlib
import re
import shlex
from collections.abc import Iterator

import yaml
from ansible.parsing import vault

from kubeforge import vault_values

_TEMPLATE = re.compile(r"\{\{[^{}]*+\}\}|\{%[^{}]*+%\}")


def install() -> None:
    vault.VaultLib.decrypt = _decrypt


def _decrypt(library: vault.VaultLib, ciphertext: str | bytes) -> bytes:
    plaintext: bytes = library.decrypt_and_get_vault_id(ciphertext)[0]
    vault_values.add(_values(bytes(plaintext), is_file=isinstance(ciphertext, bytes)))
    return plaintext


def _values(plaintext: bytes, *, is_file: bool) -> Iterator[str]:
    """Yield the secret parts of a plaintext. The names in a file of variables are not secret."""
    content = plaintext.decode("utf-8-sig", errors="replace")
    try:
        document = yaml.compose(plaintext, yaml.CSafeLoader)
    except yaml.YAMLError, RecursionError:
        document = None
    is_mapping = isinstance(document, yaml.MappingNode)
    if document is not None and is_mapping:
        for scalar in _scalars(document, set()):
            yield from (scalar, *_TEMPLATE.split(scalar))
    if not (is_file and is_mapping):
        yield content
    if not is_mapping and (is_file or "\n" in content.strip()):
        yield from _assigned_values(content)


def _scalars(node: yaml.Node, seen: set[int]) -> Iterator[str]:
    if id(node) in seen:  # an alias
        return
    seen.add(id(node))
    if isinstance(node, yaml.ScalarNode):
        yield node.value
        return
    for child in node.value:
        yield from _scalars(child[1] if isinstance(node, yaml.MappingNode) else child, seen)


def _assigned_values(content: str) -> Iterator[str]:
    """Yield the values of an INI inventory or a file of environment variables."""
    for line in content.splitlines():
        yield line.partition("=")[2].strip().strip("\"'")
        with contextlib.suppress(ValueError):
            yield from (word.partition("=")[2] for word in shlex.split(line))
