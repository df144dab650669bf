"""Turns Ansible's inventory errors and warnings into one-line messages with file and line."""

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
_UNPARSED_SOURCE = re.compile(r"Unable to parse (.+) as an inventory source")
_PLUGIN = re.compile(r"Failed to parse inventory with '(\w+)' plugin")
_UNKNOWN_KEY = re.compile(r"Skipping (?:unexpected )?key \((.*?)\) in group \((.*?)\)")
_ORIGIN = re.compile(r"Origin: (/.*?)(?::(\d+))?(?::\d+)?$", re.MULTILINE)
_GENERIC_MESSAGE = re.compile(
    r"Failed to parse inventory|Could not process|Error (?:loading|while)|^\S+ failed\.$"
)


def best_error_message(error: BaseException) -> str:
    """Return the most useful message from an error and its causes."""
    messages = []
    cause: BaseException | None = error
    while cause is not None:
        messages.append(str(getattr(cause, "message", None) or cause))
        cause = cause.__cause__
    return _first_specific_message(messages)


def to_config_error(error: AnsibleError, locations: source_locations.SourceLocations) -> errors.ConfigError:
    """Convert an Ansible error to a ConfigError, with the file and line that it or its causes name."""
    cause: BaseException | None = error
    location = ""
    while cause is not None:
        if isinstance(cause, errors.ConfigError):
            return errors.ConfigError(cause.problems, hint=hint_for_problems([]))
        origin = Origin.get_tag(getattr(cause, "obj", None)) or getattr(cause, "obj", None)
        if isinstance(origin, Origin) and origin.path:
            file = locations.display_name(origin.path)
            if isinstance(cause, AnsibleYAMLParserError) and (yaml_problems := _yaml_problems(Path(file))):
                return errors.ConfigError(yaml_problems, hint=hint_for_problems(yaml_problems))
            location = f"{file}:{origin.line_num}: " if origin.line_num else f"{file}: "
        # Ansible re-raises some errors as text, without an explicit cause.
        cause = cause.__cause__ or cause.__context__
    message = location + best_error_message(error)
    return errors.ConfigError([message], hint=hint_for_problems([message]))


def _yaml_problems(file: Path) -> list[str]:
    """Return the errors that our own YAML reader finds in a file."""
    try:
        document = yaml_reader.read(file)
    except errors.ConfigError as error:
        return list(error.problems)
    if isinstance(document.value, dict) and "plugin" in document.value:
        return []
    return list(_non_mapping_errors(document, "children", document.value, ()))


def _non_mapping_errors(
    document: yaml_reader.Document, section_name: str, value: Any, keys: source_locations.Keys
) -> Iterator[str]:
    """Yield an error for each value that should be a mapping. `section_name` is hosts, children or vars."""
    if isinstance(value, str | None):
        return  # one name alone, or nothing
    if not isinstance(value, dict):
        yield (
            f"{document.location_of(keys)}: expected a mapping, found {decode.yaml_type_name(value)}; put a "
            f"colon after each name{': cp1: {}' if section_name == 'hosts' else ''}"
        )
        return
    for name, child_value in value.items():
        child_keys = (*keys, str(name))
        if section_name == "vars" or child_value is None:
            continue
        if not isinstance(child_value, dict):
            example = (
                f"{name}: {{ansible_host: {child_value}}}"
                if section_name == "hosts"
                else f"{name}: {{hosts: ...}}"
            )
            actual_kind = decode.yaml_type_name(child_value)
            yield (
                f"{document.location_of(child_keys)}: expected a mapping, found {actual_kind}; "
                f"write {example}"
            )
        elif section_name == "children":
            for section in ("hosts", "children", "vars"):
                yield from _non_mapping_errors(
                    document, section, child_value.get(section), (*child_keys, section)
                )


def hint_for_problems(problems: list[str]) -> str:
    if any("vault" in problem or "ecrypt" in problem for problem in problems):
        return VAULT_HINT
    if any("'ansible_" in problem and "undefined" in problem for problem in problems):
        return "Ansible facts are not available when the inventory is read; write the value itself"
    if any("unknown plugin" in problem for problem in problems):
        return "install the collection that provides it, with: ansible-galaxy collection install"
    return "correct the inventory; nothing was changed"


def explain_skipped_parts(events: list[Any], locations: source_locations.SourceLocations) -> list[str]:
    """Return a line for each part of the inventory that Ansible would leave out."""
    by_plugin: dict[str, dict[str, Any]] = {}
    pending_events: dict[str, Any] = {}
    lines: list[str] = []
    for event in events:
        if match := _PLUGIN.match(event.msg):
            pending_events[match.group(1)] = event
        elif match := _UNPARSED_SOURCE.match(event.msg):
            by_plugin[match.group(1)] = pending_events
            pending_events = {}
        elif match := _UNKNOWN_KEY.match(event.msg):
            lines.append(_unknown_key_message(match.group(1), match.group(2), locations))
        elif not event.msg.startswith("No inventory was parsed"):
            lines += _event_messages(event, locations)
    for file, failures in by_plugin.items():
        lines += _unparsed_file_errors(Path(file), failures, locations)
    return list(dict.fromkeys(lines))


def _unparsed_file_errors(
    file: Path, failures: dict[str, Any], locations: source_locations.SourceLocations
) -> list[str]:
    display_name = locations.display_name(str(file))
    if file.suffix in (".yml", ".yaml", ".json") or "ini" not in failures:
        if "auto" in failures and "specifies unknown plugin" in _most_specific_message(failures["auto"]):
            return _event_messages(failures["auto"], locations)
        if problems := _yaml_problems(Path(display_name)):
            return problems
        failure = next((failures[name] for name in ("yaml", "script", "auto") if name in failures), None)
        return [
            f"{display_name}: {_most_specific_message(failure)}"
            if failure
            else f"{display_name}: not an inventory that Ansible can read"
        ]
    if "script" in failures and file.read_bytes().startswith(b"#!"):
        return [f"{display_name}: {_most_specific_message(failures['script'])}"]
    return [
        _locate_ini_error(file, display_name) or f"{display_name}: {_most_specific_message(failures['ini'])}"
    ]


def _locate_ini_error(file: Path, display_name: str) -> str:
    """Locate an INI error by parsing the file again, because Ansible loses the line number."""
    plugin = inventory_loader.get("ini")
    plugin.inventory = InventoryData()
    plugin._origin = Origin(path=str(file), line_num=0)
    try:
        content = text.decode(file.read_bytes(), display_name)
        text.check_ini_names(content, display_name)
        plugin._parse(content.splitlines())
    except errors.ConfigError as error:
        return error.message
    except (AnsibleError, ValueError) as error:
        message = best_error_message(error)
        if "unpack" in message:
            message = "neither a [group] nor a host with its variables"
        return f"{display_name}:{plugin._origin.line_num}: {message}"
    return ""


def _unknown_key_message(key: str, group: str, locations: source_locations.SourceLocations) -> str:
    valid_keys = ("vars", "hosts", "children")
    problem = (
        "expected a mapping" if key in valid_keys else f"unknown key; {decode.did_you_mean(key, valid_keys)}"
    )
    return f"{locations.locate_group_key(group, key)}: {problem}"


def _event_messages(event: Any, locations: source_locations.SourceLocations) -> list[str]:
    """Return an event's message, or our reader's clearer one for the same file."""
    location = ""
    for cause in _event_chain(event):
        if match := _ORIGIN.search(cause.formatted_source_context or ""):
            file, line = match.groups()
            location = (
                f"{locations.display_name(file)}:{line}: " if line else f"{locations.display_name(file)}: "
            )
            if "duplicate" in event.msg and (problems := _yaml_problems(Path(locations.display_name(file)))):
                return problems
    return [location + _most_specific_message(event)]


def _event_chain(event: Any) -> Iterator[Any]:
    while event is not None:
        yield event
        event = event.chain.event if event.chain else None


def _most_specific_message(event: Any) -> str:
    return _first_specific_message([cause.msg for cause in _event_chain(event)])


def _first_specific_message(messages: list[str]) -> str:
    specific_messages = [message for message in messages if not _GENERIC_MESSAGE.search(message)]
    return " ".join((specific_messages or messages)[0].split())
