"""A host's variables as `ansible_reader` finds them: merged, evaluated, and converted to plain values."""

import contextlib
import functools
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ansible import constants
from ansible._internal._datatag._tags import Origin, TrustedAsTemplate
from ansible.errors import AnsibleError
from ansible.module_utils._internal._datatag import AnsibleTagHelper
from ansible.parsing import vault
from ansible.parsing.dataloader import DataLoader
from ansible.template import Templar

from kubeforge import errors
from kubeforge.inventory import (
    ansible_errors,
    ansible_hooks,
    merging,
    scalar_text,
    source_locations,
    text,
)

_IMPORTED = object()
"""In place of a hint of `scalar_text`."""


class Variables:
    """A host's Ansible variables. Templates and vaults are evaluated on access."""

    def __init__(
        self, raw: dict[Any, Any], loader: DataLoader, locations: source_locations.SourceLocations
    ) -> None:
        # YAML reads names such as 8080 and `on` as other types. Text keeps its tag with the location.
        self._raw_variables = {key if isinstance(key, str) else str(key): value for key, value in raw.items()}
        self._definitions = {name: ansible_hooks.definitions(raw, name) for name in merging.VARIABLES}
        for name in merging.VARIABLES:
            self._raw_variables.pop(ansible_hooks.DEFINITIONS + name, None)
            self._merge(name, lambda template: template)
        self._templar = Templar(loader=loader, variables=self._raw_variables)
        self._locations = locations

    def __iter__(self) -> Iterator[str]:
        """Names, without those that Ansible sets itself."""
        return iter([str(name) for name in self._raw_variables if name not in constants.INTERNAL_STATIC_VARS])

    def __contains__(self, name: str) -> bool:
        return name in self._raw_variables

    def override(self, name: str, value: Any) -> None:
        """Replace a variable, also in the templates that use it."""
        self._definitions.pop(name, None)
        self._raw_variables[name] = value

    def definitions(self, name: str) -> dict[object, str]:
        """Return the location of each definition of a merged variable, by what hosts that share it have."""
        return {
            ansible_hooks.identity(definition): locate_definition(definition, self._locations)
            for definition in self._definitions[name]
        }

    def last_definition_entry(self, name: str, key: str) -> Any:
        """Return an entry of the definition with the highest precedence, or None if it has none."""
        value = self._render(self._definitions[name][-1][name], ())
        return self._render(value.get(key), ()) if isinstance(value, Mapping) else None

    def _merge(self, name: str, render: Callable[[str], Any]) -> None:
        if len(definitions := self._definitions.get(name, ())) > 1:
            merged: dict[Any, Any] = {}
            for definition in definitions:
                merged = merging.merge(merged, definition, ansible_hooks.is_empty, render)
            self._raw_variables.pop(name)  # The new key has the location.
            self._raw_variables.update(merged or {name: None})

    def raw_value(self, name: str) -> Any:
        """Return the unevaluated variable. Hosts that get it from one definition share the object."""
        return self._raw_variables[name]

    def value(self, name: str, keys: source_locations.Keys, *, is_imported: bool = False) -> Any:
        """Return a variable's fully evaluated value. `keys` is its location in messages.

        If it `is_imported`, its numbers are those of `scalar_text.with_text`.

        Raises: errors.ConfigError if a template cannot be rendered, a vault cannot be decrypted, or the text
        of a value is not known.
        """
        self._merge(name, functools.partial(self._render_definition, keys))
        self._record_location(next(key for key in self._raw_variables if key == name), keys)
        hint = _IMPORTED if is_imported else scalar_text.VARIABLES.get(name)
        return self._to_plain_value(self._raw_variables[name], keys, hint)

    def unevaluated_value(self, name: str) -> Any:
        """Return a variable for Ansible to evaluate later, or None if a plain file cannot hold it."""
        return _to_unevaluated_value(self._raw_variables[name])

    def _record_location(self, key: Any, keys: source_locations.Keys) -> None:
        origin = Origin.get_tag(key)
        if origin and origin.path and origin.line_num:
            self._locations.record_location(keys, origin.path, origin.line_num)

    def _to_plain_value(self, value: Any, keys: source_locations.Keys, hint: Any, key: Any = None) -> Any:
        def hint_of(child: Any) -> Any:
            return hint if hint is _IMPORTED else scalar_text.child_hint(hint, child)

        if isinstance(value, Mapping):
            result = {}
            key_hint = hint if hint is _IMPORTED else scalar_text.key_hint(hint)
            for name, item in value.items():
                plain_name = self._to_plain_scalar(name, keys, key_hint)
                child_keys = (*keys, str(plain_name))
                self._record_location(name, child_keys)
                result[plain_name] = self._to_plain_value(item, child_keys, hint_of(name), name)
            return result
        if isinstance(value, (list, tuple)):
            return [
                self._to_plain_value(item, (*keys, str(number)), hint_of(None))
                for number, item in enumerate(value, start=1)
            ]
        if not isinstance(value, (str, vault.EncryptedString)):
            return self._to_plain_scalar(value, keys, hint, key)
        rendered_value = self._render(value, keys)
        if not isinstance(rendered_value, str):
            return self._to_plain_value(rendered_value, keys, hint)
        if hint is not None and hint is not _IMPORTED and isinstance(value, str) and text.is_template(value):
            self._reject_altered_numbers(value, rendered_value, keys)
        return AnsibleTagHelper.as_native_type(rendered_value)

    def _to_plain_scalar(self, value: Any, keys: source_locations.Keys, hint: Any, key: Any = None) -> Any:
        plain_value = AnsibleTagHelper.as_native_type(value)
        if isinstance(value, str):
            return plain_value
        typed_text = ansible_hooks.typed_text(value, key)
        if hint is _IMPORTED:
            return scalar_text.with_text(plain_value, typed_text)
        if not scalar_text.wants_text(hint, value, typed_text or ""):
            return plain_value
        if typed_text is not None:
            return typed_text
        if value is None or type(plain_value) is int:
            return "" if value is None else str(plain_value)
        kind = "true or false" if isinstance(value, bool) else "a number or a date"
        raise self._error(
            keys,
            f"text is expected, but a template, JSON or an inventory plugin gives {kind}, whose spelling "
            "is lost; put it in quotes where it is defined, or end the template with `| string | lower`",
        )

    def _render(self, value: Any, keys: source_locations.Keys) -> Any:
        try:
            if isinstance(value, vault.EncryptedString):
                return str(AnsibleTagHelper.as_native_type(str(value)))
            return self._templar.template(value) if isinstance(value, str) else value
        except AnsibleError as error:
            raise self._error(keys, ansible_errors.best_error_message(error)) from error

    def _render_definition(self, keys: source_locations.Keys, template: str) -> Any:
        """Render a template in one of several definitions, and report an error at that template's line."""
        try:
            return self._templar.template(template)
        except AnsibleError as error:
            self._record_location(template, keys)
            raise self._error(keys, ansible_errors.best_error_message(error)) from error

    def _reject_altered_numbers(self, template: str, result: str, keys: source_locations.Keys) -> None:
        """Raise errors.ConfigError if a template has made `v1.1` of a variable that is written `1.10`."""
        names = list(dict.fromkeys(re.findall(r"\w+", template)))
        for name in names:
            value = self._raw_variables.get(name)
            if name in constants.INTERNAL_STATIC_VARS:
                continue
            altered: list[Any] = []
            as_typed = _with_typed_numbers(value, altered, names)
            with contextlib.suppress(AnsibleError):  # Arithmetic needs the number.
                variables = self._raw_variables | {name: as_typed} if altered else None
                if (
                    variables
                    and self._templar.copy_with_new_env(available_variables=variables).template(template)
                    != result
                ):
                    raise self._error(
                        keys,
                        f"the template turns a number in {name} into text with another spelling, as 1.10 "
                        f"becomes 1.1; put that number in quotes in {_locate(altered[0], self._locations)}",
                    )

    def _error(self, keys: source_locations.Keys, reason: str) -> errors.ConfigError:
        return errors.ConfigError(
            [f"{self._locations.locate_key(keys)}: {reason}"], hint=ansible_errors.hint_for_problems([reason])
        )


def _with_typed_numbers(value: Any, altered: list[Any], names: list[str]) -> Any:
    """Replace the numbers that print differently with their text, and add them to `altered`.

    `names` gets the words of further templates, which may be variables too.
    """
    if isinstance(value, Mapping):
        return {key: _with_typed_numbers(item, altered, names) for key, item in value.items()}
    if isinstance(value, list):
        return [_with_typed_numbers(item, altered, names) for item in value]
    if isinstance(value, str):
        words = re.findall(r"\w+", value) if text.is_template(value) else ()
        names += [word for word in dict.fromkeys(words) if word not in names]
    elif isinstance(value, int | float) and (typed_text := ansible_hooks.typed_text(value)) not in (
        None,
        str(value),
    ):
        altered.append(value)
        return typed_text
    return value


def _locate(value: Any, locations: source_locations.SourceLocations) -> str:
    origin = Origin.get_tag(value)
    if not (origin and origin.path):
        return locations.locate_key(())
    return locations.display_name(origin.path) + (f":{origin.line_num}" if origin.line_num else "")


def locate_definition(
    definition: ansible_hooks.Definition, locations: source_locations.SourceLocations
) -> str:
    (name,) = definition
    return f"{_locate(name, locations)}: {name}"


def _to_unevaluated_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        result = {
            AnsibleTagHelper.as_native_type(key): _to_unevaluated_value(item) for key, item in value.items()
        }
        return None if None in result.values() else result
    if isinstance(value, (list, tuple)):
        items = [_to_unevaluated_value(item) for item in value]
        return None if None in items else items
    if isinstance(value, vault.EncryptedString):
        return None
    if isinstance(value, str) and "{" in value and not TrustedAsTemplate.is_tagged_on(value):
        return None  # a copy would lose `!unsafe` and be templated
    return AnsibleTagHelper.as_native_type(value)
