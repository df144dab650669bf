"""Reads an inventory with Ansible, supporting all its formats, plugins, vaults and templates.

Importing Ansible takes half a second, so only this module and its helpers do, and others import them
lazily. Ansible caches globally: a new `AnsibleInventory` clears the caches and invalidates the previous one.
Warnings about skipped parts of an inventory are treated as errors.
"""

import contextlib
import functools
import getpass
import os
import re
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from ansible import _internal as controller
from ansible import constants
from ansible._internal._display_utils import DeferredWarningContext
from ansible._internal._yaml._constructor import AnsibleInstrumentedConstructor
from ansible.errors import AnsibleError
from ansible.inventory.group import Group
from ansible.inventory.manager import InventoryManager
from ansible.module_utils._internal._datatag import AnsibleTagHelper
from ansible.parsing import vault
from ansible.parsing.dataloader import DataLoader
from ansible.parsing.utils.addresses import parse_address
from ansible.plugins import loader as plugins
from ansible.plugins.inventory import detect_range, expand_hostname_range
from ansible.utils.collection_loader import AnsibleCollectionConfig
from ansible.utils.display import Display
from ansible.vars.manager import VariableManager
from ansible.vars.plugins import get_vars_from_inventory_sources

from control_plane.api import yaml_merges
from kubeforge import errors
from kubeforge.inventory import (
    ansible_errors,
    ansible_hooks,
    ansible_variables,
    model,
    source_locations,
    text,
    vault_tracking,
    yaml_reader,
)

controller.setup()
vault_tracking.install()
AnsibleInstrumentedConstructor.flatten_mapping = yaml_merges.flatten_mapping
ansible_hooks.install()

_SKIP_WARNINGS = re.compile(
    r"Failed to parse|Unable to parse|Skipping|Found duplicate|No inventory was parsed"
)
_UNREADABLE_WARNINGS = re.compile(r"Failed to parse|Unable to parse|No inventory was parsed")
_HARMLESS_WARNINGS = re.compile(
    r"Invalid characters were found in group names|Found both group and host with same name"
)


class _Loader(DataLoader):  # type: ignore[misc]  # ansible has no types
    """A loader that accepts byte-order marks, and names the line that cannot be read."""

    def __init__(self, display_name: Callable[[str], str]) -> None:
        super().__init__()
        self._display_name = display_name
        self._decode: Callable[[bytes, str], str] = _decode_ini

    def load_from_file(self, *arguments: Any, **options: Any) -> Any:
        with self._decoding_with(yaml_reader.decode):
            return super().load_from_file(*arguments, **options)

    def get_text_file_contents(self, file_name: str, encoding: str | None = None) -> Any:
        """Lookups call this directly."""
        with self._decoding_with(text.decode if self._decode is _decode_ini else self._decode):
            return super().get_text_file_contents(file_name, encoding)

    @contextlib.contextmanager
    def _decoding_with(self, decode: Callable[[bytes, str], str]) -> Iterator[None]:
        previous, self._decode = self._decode, decode
        try:
            yield
        finally:
            self._decode = previous

    def _get_file_contents(self, file_name: str) -> tuple[bytes, bool]:
        """Return a file as UTF-8, and whether it was not a vault. The INI plugin calls this directly."""
        data, is_plain = super()._get_file_contents(file_name)
        name = self._display_name(file_name)
        content = self._decode(bytes(data), name).encode()
        if is_plain and vault.is_encrypted(content):  # A byte-order mark hides a vault from Ansible.
            plaintext, is_plain = self._decrypt_if_vault_data(AnsibleTagHelper.tag_copy(data, content))
            content = self._decode(bytes(plaintext), name).encode()
        return AnsibleTagHelper.tag_copy(data, content), is_plain


def _decode_ini(data: bytes, display_name: str) -> str:
    content = text.decode(data, display_name)
    text.check_ini_names(content, display_name)
    return content


class _PromptedSecret(vault.VaultSecret):  # type: ignore[misc]
    """A vault password that is prompted for on first use."""

    _password = b""

    @property
    def bytes(self) -> bytes:
        if not self._password:
            self._password = getpass.getpass("Vault password: ").encode()
        return self._password


@functools.cache
def _prompted_secret(_sources: model.Sources, _vault_id: str) -> _PromptedSecret:
    """`watch` and the dashboard read the inventory again and again, and must ask only once."""
    return _PromptedSecret()


def _vault_secrets(sources: model.Sources, loader: DataLoader) -> list[tuple[str, vault.VaultSecret]]:
    """The vaults' passwords, in the order in which ansible-playbook tries them."""
    identities = [str(item) for item in constants.config.get_config_value("DEFAULT_VAULT_IDENTITY_LIST")]
    default = constants.config.get_config_value("DEFAULT_VAULT_PASSWORD_FILE")
    identities += [*sources.vault_password_files, *([str(default)] if default else [])]
    secrets: list[tuple[str, vault.VaultSecret]] = []
    for identity in identities:
        vault_id, _, file = identity.rpartition("@")
        if file.startswith("prompt"):
            secrets.append((vault_id or "default", _prompted_secret(sources, vault_id or "default")))
            continue
        try:
            secret = vault.get_file_vault_secret(filename=file, vault_id=vault_id or None, loader=loader)
            secret.load()
        except AnsibleError as error:
            raise errors.ConfigError(
                [f"{file}: {ansible_errors.best_error_message(error)}"], hint=ansible_errors.VAULT_HINT
            ) from error
        secrets.append((vault_id or "default", secret))
        loader.set_vault_secrets(secrets)
    should_prompt = sources.ask_vault_password
    if should_prompt or (should_prompt is None and not secrets and sys.stdin.isatty()):
        secrets.append(("default", _prompted_secret(sources, "default")))
    return secrets


class AnsibleInventory:
    """An inventory parsed by Ansible: hosts and groups, with variables loaded on demand."""

    def __init__(self, sources: model.Sources, skipped_parts: list[str] | None = None) -> None:
        """Parse the inventory. If `skipped_parts` is given, it gets what Ansible only warns about.

        Raises: errors.ConfigError if Ansible cannot read it or would skip part of it.
        """
        _clear_caches()
        self._skipped_parts = skipped_parts
        files = [Path(path) for path in sources.paths if "," not in path]
        self.locations = source_locations.SourceLocations(files, _expand_host_pattern)
        self._loader = _Loader(self.locations.display_name)
        secrets = _vault_secrets(sources, self._loader)
        self._loader.set_vault_secrets(secrets)
        vault.VaultSecretsContext._current = vault.VaultSecretsContext(secrets)
        with DeferredWarningContext(variables={}) as warnings, ansible_hooks.reading():
            try:
                # Use absolute paths as Ansible's commands do. It finds no group_vars for a bare file name.
                paths = [path if "," in path else os.path.abspath(path) for path in sources.paths]
                self._inventory_manager = InventoryManager(loader=self._loader, sources=paths)
                self._variable_manager = VariableManager(
                    loader=self._loader, inventory=self._inventory_manager
                )
                self._variable_manager.safe_basedir = False  # ./group_vars belongs to playbooks
            except AnsibleError as error:
                raise ansible_errors.to_config_error(error, self.locations) from error
        parsed_files = [
            str(file)
            for file in self._inventory_manager._inventory.processed_sources
            if file and "," not in file
        ]
        # Lookups find files beside the inventory, wherever the command runs.
        if files:
            inventory_dir = files[0] if files[0].is_dir() else files[0].parent
            self._loader.set_basedir(str(inventory_dir.absolute()))
        self._reject_skipped_parts(warnings.get_warnings())
        self.locations = source_locations.SourceLocations(
            [Path(self.locations.display_name(file)) for file in parsed_files], _expand_host_pattern
        )

    @property
    def hosts(self) -> dict[str, tuple[str, ...]]:
        """The groups of each host, the outermost first, without `all`."""
        return {
            str(name): tuple(
                str(group.name)
                for group in sorted(host.get_groups(), key=lambda group: (group.depth, group.name))
                if group.name not in ("all", "ungrouped")
            )
            for name, host in self._inventory_manager.hosts.items()
        }

    @property
    def groups(self) -> tuple[str, ...]:
        return tuple(str(name) for name in self._inventory_manager.groups)

    def add_derived_groups(self, groups: Mapping[str, tuple[str, ...]]) -> None:
        """Add the hosts of the listed groups to each target group."""
        for target, members in groups.items():
            for name, host_groups in self.hosts.items():
                if set(host_groups) & set(members):
                    self._inventory_manager.add_group(target)
                    self._inventory_manager.add_host(name, target)
        self._inventory_manager.reconcile_inventory()

    def add(self, host: str, groups: tuple[str, ...]) -> None:
        """Add a host that no file lists, so that group and host variables apply to it."""
        self._inventory_manager.add_host(host, "all")
        for group in groups:
            if group in self._inventory_manager.groups:
                self._inventory_manager.add_host(host, group)
        self._inventory_manager.reconcile_inventory()

    def variables(self, host: str = "") -> ansible_variables.Variables:
        """The variables of a host, or those of `all`.

        Raises: errors.ConfigError for files beside the inventory that cannot be read.
        """
        with DeferredWarningContext(variables={}) as warnings, ansible_hooks.reading():
            try:
                if host:
                    raw_vars = self._variable_manager.get_vars(
                        host=self._inventory_manager.get_host(host), stage="all"
                    )
                else:
                    raw_vars = self._variables_of_all_group()
            except AnsibleError as error:
                raise ansible_errors.to_config_error(error, self.locations) from error
        self._reject_skipped_parts(warnings.get_warnings())
        return ansible_variables.Variables(raw_vars, self._loader, self.locations)

    def settings_outside(self, machines: Collection[str]) -> Iterator[tuple[str, str]]:
        """Yield the location and owner of each `kubeforge` block that none of these hosts gets."""
        manager = self._inventory_manager
        used = {group.name for name in machines for group in manager.hosts[name].get_groups()} | {"all"}
        groups = {name: Group(name) for name in model.GROUPS} | manager.groups
        owners = {f"the group {name}": group for name, group in groups.items() if name not in used}
        owners |= {f"the host {name}": host for name, host in manager.hosts.items() if name not in machines}
        for owner, entity in owners.items():
            try:
                with DeferredWarningContext(variables={}), ansible_hooks.reading():
                    from_files = get_vars_from_inventory_sources(
                        self._loader, manager._sources, [entity], "all"
                    )
            except AnsibleError:
                continue  # The files of unrelated hosts may be in a vault whose password we do not have.
            for variables in (entity.vars, from_files):
                for definition in ansible_hooks.definitions(variables, "kubeforge"):
                    yield ansible_variables.locate_definition(definition, self.locations), owner

    def _variables_of_all_group(self) -> dict[str, Any]:
        """Return the variables of `all`, by way of a temporary host that is in no other group."""
        name = "kubeforge-all"
        self._inventory_manager.add_host(name, "all")
        try:
            return self._variable_manager.get_vars(host=self._inventory_manager.get_host(name), stage="all")  # type: ignore[no-any-return]
        finally:
            self._inventory_manager._inventory.remove_host(self._inventory_manager.get_host(name))

    def _reject_skipped_parts(self, warnings: list[Any]) -> None:
        """Raise errors.ConfigError if a warning means that Ansible skipped part of the inventory."""
        events = [warning.event for warning in warnings if not _HARMLESS_WARNINGS.search(warning.event.msg)]
        problems = ansible_errors.explain_skipped_parts(
            [event for event in events if _SKIP_WARNINGS.search(event.msg)], self.locations
        )
        is_unreadable = any(_UNREADABLE_WARNINGS.search(event.msg) for event in events)
        if problems and self._skipped_parts is not None and not is_unreadable:
            self._skipped_parts += problems
            return
        if problems:
            raise errors.ConfigError(problems, hint=ansible_errors.hint_for_problems(problems))
        for warning in warnings:
            if warning.event in events:
                Display()._warning(warning)


def _expand_host_pattern(pattern: str) -> list[str]:
    """The hosts of a pattern such as `w[01:12]:2222`."""
    try:
        name, _ = parse_address(pattern, allow_ranges=True)
        return list(expand_hostname_range(name)) if detect_range(name) else [name]
    except AnsibleError:
        return [pattern]


def _clear_caches() -> None:
    """Clear Ansible's caches, so that it reads files again."""
    if AnsibleCollectionConfig.collection_finder is None:
        plugins.init_plugin_loader()
    module = sys.modules.get("ansible.plugins.vars.host_group_vars")
    ansible_hooks.clear()
    for cache_name in ("FOUND", "NAK", "CANONICAL_PATHS") if module else ():
        getattr(module, cache_name).clear()
