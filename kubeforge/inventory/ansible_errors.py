"""Turns Ansible's inventory errors and warnings into one-line messages with file and line."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ansible._internal._datatag._tags import Origin
from ansible._internal._yaml._errors import AnsibleYAMLParserError
from ansible.errors import AnsibleError
from ansible.inventory.data import InventoryData
from ansible.plugins.loader import inventory_loader

from kubeforge import errors
from kubeforge.config import decode
from kubeforge.inventory import source_locations, text, yaml_reader

VAULT_HINT = (
    "supply the vault password with --vault-password-file, ANSIBLE_VAULT_PASSWORD_FILE or --ask-vault-pass"
)
_UNREAD = re.compile(r"Unable to parse (.+) as an inventory source")
_PLUGIN = re.compile(r"Failed to parse inventory with '(\w+)' plugin")
_UNKNOWN_KEY = re.compile(r"Skipping (?:unexpected )?key \((.*?)\) in group \((.*?)\)")
_ORIGIN = re.compile(r"Origin: (/.*?)(?::(\d+))?(?::\d+)?$", re.MULTILINE)
_GENERAL = re.compile(r"Failed to parse inventory|Could not process|Error (?:loading|while)|^\S+ failed\.$")


def reason(error: BaseException) -> str:
    """Return the most useful message from an error and its causes."""
    messages = []
    cause: BaseException | None = error
    while cause is not None:
        messages.append(str(getattr(cause, "message", None) or cause))
        cause = cause.__cause__
    return _best(messages)


def to_config_error(error: AnsibleError, where: source_locations.SourceLocations) -> errors.ConfigError:
    """Convert an Ansible error to a ConfigError, with the file and line that it or its causes name."""
    cause: BaseException | None = error
    place = ""
    while cause is not None:
        origin = Origin.get_tag(getattr(cause, "obj", None)) or getattr(cause, "obj", None)
        if isinstance(origin, Origin) and origin.path:
            file = where.shown(origin.path)
            if isinstance(cause, AnsibleYAMLParserError) and (better := _yaml_problems(Path(file))):
                return errors.ConfigError(better, hint=hint(better))
            place = f"{file}:{origin.line_num}: " if origin.line_num else f"{file}: "
        # Ansible re-raises some errors as text, without an explicit cause.
        cause = cause.__cause__ or cause.__context__
    told = place + reason(error)
    return errors.ConfigError([told], hint=hint([told]))


def _yaml_problems(file: Path) -> list[str]:
    """Return the errors that our own YAML reader finds in a file."""
    try:
        document = yaml_reader.read(file)
    except errors.ConfigError as error:
        return list(error.problems)
    if isinstance(document.value, dict) and "plugin" in document.value:
        return []
    return list(_shape_errors(document, "children", document.value, ()))


def _shape_errors(
    document: yaml_reader.Document, kind: str, value: Any, keys: source_locations.Keys
) -> Iterator[str]:
    """Yield an error for each value that should be a mapping. `kind` is hosts, children or vars."""
    if isinstance(value, str | None):
        return  # one name alone, or nothing
    if not isinstance(value, dict):
        yield (
            f"{document.where(keys)}: expected a mapping, found {decode.kind_of(value)}; put a "
            f"colon after each name{': cp1: {}' if kind == 'hosts' else ''}"
        )
        return
    for name, below in value.items():
        here = (*keys, str(name))
        if kind == "vars" or below is None:
            continue
        if not isinstance(below, dict):
            example = f"{name}: {{ansible_host: {below}}}" if kind == "hosts" else f"{name}: {{hosts: ...}}"
            found = decode.kind_of(below)
            yield f"{document.where(here)}: expected a mapping, found {found}; write {example}"
        elif kind == "children":
            for part in ("hosts", "children", "vars"):
                yield from _shape_errors(document, part, below.get(part), (*here, part))


def hint(problems: list[str]) -> str:
    if any("vault" in problem or "ecrypt" in problem for problem in problems):
        return VAULT_HINT
    if any("'ansible_" in problem and "undefined" in problem for problem in problems):
        return "Ansible facts are not available when the inventory is read; write the value itself"
    if any("unknown plugin" in problem for problem in problems):
        return "install the collection that provides it, with: ansible-galaxy collection install"
    return "correct the inventory; nothing was changed"


def explain(events: list[Any], where: source_locations.SourceLocations) -> list[str]:
    """Return a line for each part of the inventory that Ansible would leave out."""
    by_plugin: dict[str, dict[str, Any]] = {}
    pending: dict[str, Any] = {}
    lines: list[str] = []
    for event in events:
        if found := _PLUGIN.match(event.msg):
            pending[found.group(1)] = event
        elif found := _UNREAD.match(event.msg):
            by_plugin[found.group(1)] = pending
            pending = {}
        elif found := _UNKNOWN_KEY.match(event.msg):
            lines.append(_unknown_key(found.group(1), found.group(2), where))
        elif not event.msg.startswith("No inventory was parsed"):
            lines += _event_messages(event, where)
    for file, failures in by_plugin.items():
        lines += _unread(Path(file), failures, where)
    return list(dict.fromkeys(lines))


def _unread(file: Path, failures: dict[str, Any], where: source_locations.SourceLocations) -> list[str]:
    shown = where.shown(str(file))
    if file.suffix in (".yml", ".yaml", ".json") or "ini" not in failures:
        if "auto" in failures and "specifies unknown plugin" in _deepest(failures["auto"]):
            return _event_messages(failures["auto"], where)
        if problems := _yaml_problems(Path(shown)):
            return problems
        chosen = next((failures[name] for name in ("yaml", "script", "auto") if name in failures), None)
        return [
            f"{shown}: {_deepest(chosen)}" if chosen else f"{shown}: not an inventory that Ansible can read"
        ]
    if "script" in failures and file.read_bytes().startswith(b"#!"):
        return [f"{shown}: {_deepest(failures['script'])}"]
    return [_in_ini(file, shown) or f"{shown}: {_deepest(failures['ini'])}"]


def _in_ini(file: Path, shown: str) -> str:
    """Locate an INI error by parsing the file again, because Ansible loses the line number."""
    plugin = inventory_loader.get("ini")
    plugin.inventory = InventoryData()
    plugin._origin = Origin(path=str(file), line_num=0)
    try:
        content = text.decode(file.read_bytes(), shown)
        plugin._parse(text.clean_ini(content).splitlines())
    except errors.ConfigError as error:
        return error.message
    except (AnsibleError, ValueError) as error:
        told = reason(error)
        if "unpack" in told:
            told = "neither a [group] nor a host with its variables"
        return f"{shown}:{plugin._origin.line_num}: {told}"
    return ""


def _unknown_key(key: str, group: str, where: source_locations.SourceLocations) -> str:
    known = ("vars", "hosts", "children")
    fault = "expected a mapping" if key in known else f"unknown key; {decode.nearest(key, known)}"
    return f"{where.key(group, key)}: {fault}"


def _event_messages(event: Any, where: source_locations.SourceLocations) -> list[str]:
    """Return an event's message, or our reader's clearer one for the same file."""
    place = ""
    for one in _chain(event):
        if found := _ORIGIN.search(one.formatted_source_context or ""):
            file, line = found.groups()
            place = f"{where.shown(file)}:{line}: " if line else f"{where.shown(file)}: "
            if "duplicate" in event.msg and (problems := _yaml_problems(Path(where.shown(file)))):
                return problems
    return [place + _deepest(event)]


def _chain(event: Any) -> Iterator[Any]:
    while event is not None:
        yield event
        event = event.chain.event if event.chain else None


def _deepest(event: Any) -> str:
    return _best([one.msg for one in _chain(event)])


def _best(messages: list[str]) -> str:
    telling = [one for one in messages if not _GENERAL.search(one)]
    return " ".join((telling or messages)[0].split())
