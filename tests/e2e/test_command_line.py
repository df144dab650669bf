"""What the command line does without a cluster."""

import os
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.e2e.cluster import Object, copy_inventory, kubeforge_command, run


def test_version_flag_works_without_inventory() -> None:
    assert "1.37" in run(*kubeforge_command(), "--version").stdout


def test_shell_completion_completes_commands() -> None:
    variables = {"_KUBEFORGE_COMPLETE": "complete_bash", "COMP_WORDS": "kubeforge rem", "COMP_CWORD": "1"}
    assert run(*kubeforge_command(), environment=variables, expect=None).stdout.split() == ["remove"]


def test_init_writes_commented_inventory_and_does_not_overwrite_it(tmp_path: Path) -> None:
    target = tmp_path / "inventory.yml"
    run(*kubeforge_command(), "init", target)
    text = target.read_text()
    assert "control_plane" in yaml.safe_load(text)["all"]["children"]
    assert text.count("#") > 5
    repeated = run(*kubeforge_command(), "init", target, expect=None)
    assert repeated.returncode != 0 and "Traceback" not in repeated.stderr
    assert target.read_text() == text


def _add_unknown_key(content: Object) -> None:
    content["all"]["vars"]["kubeforge"]["pod_cdir"] = "10.1.0.0/16"


def _make_etcd_count_even(content: Object) -> None:
    del content["all"]["children"]["control_plane"]["hosts"]["cp3"]


def _duplicate_address(content: Object) -> None:
    content["all"]["children"]["workers"]["hosts"]["w1"]["ansible_host"] = "10.83.0.11"


def _overlap_pod_and_service_cidr(content: Object) -> None:
    content["all"]["vars"]["kubeforge"]["pod_cidr"] = "10.96.0.0/16"


def _shrink_pod_cidr(content: Object) -> None:
    content["all"]["vars"]["kubeforge"]["pod_cidr"] = "10.1.0.0/24"


def _remove_control_plane(content: Object) -> None:
    del content["all"]["children"]["control_plane"]


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (_add_unknown_key, ("pod_cdir", "pod_cidr")),
        (_make_etcd_count_even, ("etcd", "2")),
        (_duplicate_address, ("w1", "10.83.0.11")),
        (_overlap_pod_and_service_cidr, ("10.96.0.0/16", "overlap")),
        (_shrink_pod_cidr, ("10.1.0.0/24",)),
        (_remove_control_plane, ("control_plane",)),
    ],
)
def test_invalid_inventory_gives_one_line_error(
    spoil: Callable[[Object], None], words: tuple[str, ...], tmp_path: Path
) -> None:
    content = copy_inventory("local.yml", name="bad", network="10.83.0.0/24")
    spoil(content)
    inventory = tmp_path / "bad.yml"
    inventory.write_text(yaml.safe_dump(content))
    result = run(*kubeforge_command(), "up", "-i", inventory, expect=3)
    errors = [line for line in result.stderr.splitlines() if line.startswith("error: ")]
    assert len(errors) == 1, result.stderr
    assert all(word in errors[0] for word in words), errors[0]
    assert "Traceback" not in result.stderr
    assert os.listdir(tmp_path) == ["bad.yml"]


def test_unreachable_machine_is_reported_before_any_change(tmp_path: Path) -> None:
    content = copy_inventory("single.yml", name="far", network="10.84.0.0/24")
    settings = content["all"]["vars"]["kubeforge"]
    settings["provider"] = "none"
    del settings["local"]
    with socket.socket() as closed_port:  # bound, and nobody listens
        closed_port.bind(("127.0.0.1", 0))
        address, port = closed_port.getsockname()
        machine = {"ansible_host": address, "ansible_port": port}
        content["all"]["children"]["control_plane"]["hosts"]["node1"] = machine
        inventory = tmp_path / "far.yml"
        inventory.write_text(yaml.safe_dump(content))
        result = run(*kubeforge_command(), "up", "-i", inventory, expect=4)
    assert "node1" in result.stderr and "Traceback" not in result.stderr


def test_missing_inventory_is_reported_without_traceback(tmp_path: Path) -> None:
    result = run(*kubeforge_command(), "up", "-i", tmp_path / "nowhere.yml", expect=None)
    assert result.returncode in (3, 64)
    assert "nowhere.yml" in result.stderr and "Traceback" not in result.stderr
