"""Each private part of a library in docs/private-apis.md still has the shape that we rely on."""

import inspect
import pkgutil
import subprocess
from pathlib import Path

import pytest

from control_plane.apiserver.server import deferred_verification

ROOT = Path(__file__).resolve().parents[2]
#: Each name, and for a callable its first parameters.
EXECUTOR_ARGUMENTS = "play_context loader shared_loader_obj final_q variable_manager"
PARTS = {
    "ansible._internal:setup": "",
    "ansible._internal._datatag._tags:Origin": "path description line_num",
    "ansible._internal._datatag._tags:TrustedAsTemplate": "",
    "ansible._internal._display_utils:DeferredWarningContext": "variables",
    "ansible._internal._yaml._constructor:AnsibleInstrumentedConstructor.flatten_mapping": "",
    "ansible._internal._yaml._errors:AnsibleYAMLParserError": "",
    "ansible._internal._templating._jinja_bits:AnsibleEnvironment.compile": "self",
    "ansible._internal._templating._jinja_bits:_TemplateCompileContext.current": "optional",
    "ansible._internal._templating._jinja_bits:_TEMPLATE_OVERRIDE_FIELD_NAMES": "",
    "ansible._internal._templating._jinja_bits:_flatten_and_lazify_vars": "mapping",
    "ansible._internal._templating._lazy_containers:_AnsibleLazyTemplateMixin._try_create": "item",
    "ansible._internal._templating._lazy_containers:_LazyValue": "value",
    "ansible.module_utils._internal._datatag:AnsibleTagHelper": "",
    "ansible.parsing.dataloader:DataLoader._get_file_contents": "self file_name",
    "ansible.parsing.dataloader:DataLoader._decrypt_if_vault_data": "self b_data",
    "ansible.parsing.vault:VaultLib.decrypt_and_get_vault_id": "self vaulttext",
    "ansible.parsing.vault:VaultSecretsContext._current": "",
    "ansible.utils.display:Display._warning": "self warning",
    "ansible.plugins.inventory.ini:InventoryModule._parse": "self lines",
    "ansible.plugins.inventory.ini:InventoryModule._parse_value": "self v",
    "ansible._internal._yaml._constructor:AnsibleInstrumentedConstructor._node_position_info": "self node",
    "ansible.vars.plugins:get_vars_from_inventory_sources": "loader sources entities stage",
    "ansible.plugins.vars.host_group_vars:FOUND.clear": "",
    "ansible.plugins.vars.host_group_vars:NAK.clear": "",
    "ansible.plugins.vars.host_group_vars:CANONICAL_PATHS.clear": "",
    "ansible.inventory.manager:InventoryManager._match_list": "self items pattern_str",
    "ansible.inventory.manager:InventoryManager._split_subscript": "self pattern",
    "ansible.playbook.task:Task.__init__": "self block role",
    "ansible.playbook.task:Task._resolve_conditional": "self conditional variables",
    "ansible.plugins.strategy:StrategyBase._process_pending_results": "self iterator",
    "ansible.plugins.strategy:WorkerProcess": "final_q task_vars host task play_context loader",
    "ansible.plugins.connection.ssh:Connection._build_command": "self binary subsystem other_args",
    "ansible.plugins.connection.ssh:subprocess.Popen": "args",
    "ansible.plugins.action:ActionBase._low_level_execute_command": "self cmd sudoable in_data",
    "ansible.plugins.action:ActionBase._find_needle": "self dirname needle",
    "ansible.plugins.action:ActionBase._make_tmp_path": "self",
    "ansible.plugins.action:ActionBase._remove_tmp_path": "self tmp_path",
    "ansible.plugins.action:ActionBase._transfer_file": "self local_path remote_path",
    "ansiblelint.runner:Runner._map_syntax_check_workers": "self worker files",
    "ansiblelint.__main__:_run_cli_entrypoint": "",
    "pulumi.automation._cmd:sdk_version": "",
    "pulumi.automation._cmd:CommandResult": "stdout stderr code",
    "pulumi.automation._cmd:PulumiCommand.run": "self args cwd additional_env on_output on_error",
    "pulumi.automation._stack:StackInitMode.CREATE_OR_SELECT": "",
    "pulumi.automation._stack:Stack": "name workspace mode",
    "pulumi.automation._stack:Stack._run_pulumi_cmd_sync": "self args",
    "typer._completion_classes:_sanitize_help_text": "text",
    "typer.core:TyperOption.process_value": "self ctx value",
    "asyncio:_get_running_loop": "",
    "sys:_current_frames": "",
    "ansible._internal._task:TaskContext.create": "task task_vars host_name",
    "ansible._internal._task:UnifiedTaskResult.as_result_dict": "self for_callback",
    "ansible._internal._task:UnifiedTaskResult.finalize_registered_values": "self",
    "ansible.executor.task_executor:TaskExecutor": f"host {EXECUTOR_ARGUMENTS}",
    "ansible.executor.task_queue_manager:FinalQueue.send_task_result": "self host task utr",
    "ansible.module_utils._internal._secrets:NewSecretTracker.unregister": "self",
}


@pytest.mark.parametrize(("name", "parameters"), PARTS.items())
def test_private_library_api_has_expected_parameters(name, parameters):
    target, expected = pkgutil.resolve_name(name), parameters.split()
    if expected:
        assert list(inspect.signature(target).parameters)[: len(expected)] == expected


def test_ansible_task_has_private_uuid_and_parent():
    task = pkgutil.resolve_name("ansible.playbook.task:Task")()
    assert task._uuid
    assert task._parent is None


def test_ansible_strategy_has_its_private_results_and_blocked_hosts():
    names = pkgutil.resolve_name("ansible.plugins.strategy:StrategyBase.__init__").__code__.co_names
    assert {"_pending_results", "_results", "_blocked_hosts"} <= set(names)


def test_openssl_handle_is_reachable_from_ssl_context():
    assert deferred_verification._self_test_error() == ""


def test_re2_matches_without_building_a_match_object():
    from control_plane.lib.cel import regex

    matches = regex.compile_matcher("é(b)?$")
    assert [matches(text) for text in ("é", "aéb", "éa", "")] == [True, True, False, False]
    assert regex.compile_matcher("")("")


def test_every_private_module_import_is_documented():
    page = (ROOT / "docs/private-apis.md").read_text()
    pattern = r"^\s*from (ansible|pulumi|prometheus_client)\b.*[. ]_[a-zA-Z]"
    command = ["grep", "-rlE", "--include=*.py", pattern, "control_plane", "kubeforge", "playbooks"]
    files = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    for file in map(Path, files):
        assert f"{file.parent.name}/{file.name}" in page or f"`{file.parent}/`" in page, file
