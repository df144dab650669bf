"""Converge: Ansible's inventory, failures as reported to the user, and the plan from check mode."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

from kubeforge.commands import role_preview
from kubeforge.converge import ansible, events, variables
from kubeforge.inventory import load
from kubeforge.software.bundle import bundles
from kubeforge.state import local as states

SHIPPED = Path(__file__).parents[4] / "inventories"


def result_event(status: str, task: str = "etcd : Run etcd", **fields: Any) -> events.Event:
    return events.parse(
        json.dumps({"event": "result", "host": "cp1", "task": task, "status": status, **fields})
    )


def test_ansible_gets_groups_addresses_and_each_nodes_bundle(tmp_path: Path) -> None:
    inventory = load.load(SHIPPED / "local.yml")
    bundle = bundles.Bundle(
        architecture="x86_64",
        folder=tmp_path / "bundle",
        checksum="c",
        runtime="r",
        images=(("localhost/kubeforge/pause:1", "pause.tar"),),
    )
    data = variables.build_ansible_inventory(
        inventory, states.ClusterState(tmp_path), {m.name: bundle for m in inventory.cluster}
    )
    all_group = yaml.safe_load(variables.dump_yaml(data))["all"]
    members = {name: list(group["hosts"]) for name, group in all_group["children"].items()}
    assert members == {
        "etcd": ["cp1", "cp2", "cp3"],
        "control_plane": ["cp1", "cp2", "cp3"],
        "workers": ["w1", "w2"],
        "gateways": ["cp1", "cp2", "cp3", "w1", "w2"],
        "foreign_network": [],
        "log_shippers": [],
        "metrics_relays": [],
        "upstream": [],
        "load_balancer": ["lb1"],
        "cluster": ["cp1", "cp2", "cp3", "w1", "w2"],
        "api_address": [],
        "cloud_controllers": ["cp1", "cp2", "cp3"],
        "backups": ["cp1", "cp2", "cp3"],
        "volume_backups": [],
        "notifiers": [],
        "node_storage": ["cp1", "cp2", "cp3", "w1", "w2"],
    }
    assert all_group["hosts"]["w1"]["kubeforge_bundle_dir"] == str(tmp_path / "bundle")
    assert "kubeforge_bundle_dir" not in all_group["hosts"]["lb1"]
    assert all_group["hosts"]["cp1"]["kubeforge_node_taints"][0]["effect"] == "NoSchedule"
    assert all_group["vars"]["kubeforge_cgroup_driver"] == "cgroupfs"
    assert all_group["vars"]["kubeforge_dns_address"] == "10.96.0.10"


def test_ansible_failure_names_machine_task_cause_and_hint() -> None:
    output = {"msg": "Failed to update apt cache: unknown reason", "stderr": "\n".join(map(str, range(50)))}
    failures = events.collect_failures(
        [result_event("ok"), result_event("failed", output=output), result_event("failed", task="later")]
    )
    assert len(failures) == 1
    assert (failures[0].machine, failures[0].step) == ("cp1", "etcd : Run etcd")
    assert failures[0].cause == "Failed to update apt cache: unknown reason"
    assert "package mirror" in failures[0].hint
    assert failures[0].excerpt.splitlines()[0] == "30"


def test_no_log_failure_says_that_output_is_hidden() -> None:
    [failure] = events.collect_failures([result_event("failed", hidden=True)])
    assert "hidden" in failure.cause
    assert failure.excerpt == ""


def test_unreachable_machine_fails_converge_with_ssh_hint() -> None:
    [failure] = events.collect_failures([result_event("unreachable", output={"msg": "Failed to connect"})])
    assert "is unreachable over SSH" in failure.hint


def test_check_mode_events_become_package_file_and_restart_plan_items() -> None:
    received = [
        result_event("ok"),
        result_event("changed", diff=[{"prepared": "package etcd-server: installed\n"}]),
        result_event(
            "changed",
            diff=[
                {
                    "before_header": "/etc/etcd",
                    "after_header": "/etc/etcd",
                    "before": "a\nb\n",
                    "after": "a\nc\n",
                },
                {
                    "before_header": "/k",
                    "after_header": "/k",
                    "prepared": "/k: content differs (not shown)\n",
                },
            ],
        ),
        result_event("changed", diff=[{"prepared": "etcd: restart\n"}]),
        result_event("changed", task="Something else", names=["x"]),
    ]
    items = role_preview.items_from_events(received)["cp1"]
    assert [(item.kind, item.text) for item in items] == [
        ("package", "etcd-server installed"),
        ("file", "/etc/etcd"),
        ("file", "/k"),
        ("service", "restart etcd"),
        ("other", "Something else (x)"),
    ]
    assert items[1].diff.splitlines()[1:] == [" a", "-b", "+c"]
    assert items[2].diff == ""


def test_ansible_exits_when_parent_run_is_killed() -> None:
    directory = Path(ansible.__file__).with_name("callback")
    script = "import kubeforge_events as k; k.CallbackModule()._send('play', name='x'); print('goes on')"
    reader, writer = os.pipe()
    os.close(reader)
    try:
        completed = subprocess.run(
            [sys.executable, "-c", script],
            env=os.environ | {"KUBEFORGE_EVENTS_FD": str(writer), "PYTHONPATH": str(directory)},
            pass_fds=[writer],
            start_new_session=True,
            capture_output=True,
            check=False,
        )
    finally:
        os.close(writer)
    assert (completed.returncode, completed.stdout) == (-signal.SIGTERM, b""), completed.stderr
