"""The command line: one line, a hint and an exit code for each kind of error; progress as lines."""

import io
import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge import progress
from kubeforge.cli import equivalents, error_reporting, main
from kubeforge.commands import up
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states
from tests.support import ssh_server


@pytest.fixture(autouse=True)
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path


def test_unknown_command_is_usage_error_with_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["upp"]) == 64
    assert "Did you mean 'up'?" in capsys.readouterr().err


def test_command_usage_error_hints_at_its_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["remove"]) == 64
    assert "hint: kubeforge remove --help" in capsys.readouterr().err
    main.run(["init"])
    assert main.run(["up", "--until", "nowhere"]) == 64
    assert "the stages are: prepare, provision" in capsys.readouterr().err


def write_local_inventory(machines: int, **settings: object) -> None:
    hosts = {f"cp{number}": {"ansible_host": f"10.79.0.1{number}"} for number in range(1, machines + 1)}
    settings |= {"name": "never-created", "provider": "local", "local": {"network": "10.79.0.0/24"}}
    content = {"vars": {"kubeforge": settings}, "children": {"control_plane": {"hosts": hosts}}}
    Path("inventory.yml").write_text(yaml.safe_dump({"all": content}))


def test_plan_needs_the_passphrase_of_new_volume_backups_as_up_does(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_local_inventory(1, backup={"schedule": "6h", "volumes": True})
    monkeypatch.delenv("KUBEFORGE_PASSPHRASE", raising=False)
    monkeypatch.delenv("KUBEFORGE_PASSPHRASE_FILE", raising=False)
    assert main.run(["plan"]) == 3
    assert "backup.volumes needs a passphrase" in capsys.readouterr().err
    monkeypatch.setenv("KUBEFORGE_PASSPHRASE", "correct horse")
    assert main.run(["plan"]) == 2


def test_virtual_ip_of_local_machines_cannot_be_the_address_of_this_computer(
    capsys: pytest.CaptureFixture[str],
) -> None:
    write_local_inventory(3, api={"vip": "10.79.0.1"})
    assert main.run(["plan"]) == 3
    assert "10.79.0.1 is the address of this computer" in capsys.readouterr().err


def test_doctor_says_that_machines_have_not_been_created(capsys: pytest.CaptureFixture[str]) -> None:
    write_local_inventory(1)
    assert main.run(["doctor"]) == 4
    assert "cp1: the machine does not exist" in capsys.readouterr().err


def test_missing_inventory_error_suggests_init(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["up"]) == 3
    assert "kubeforge init" in capsys.readouterr().err


def test_init_writes_loadable_inventory_and_never_overwrites(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["init"]) == 0
    assert main.run(["kubeconfig"]) == 9
    assert "kubeforge up" in capsys.readouterr().err
    assert main.run(["init"]) == 3


@pytest.mark.parametrize("verb", ["doctor", "images list", "logs", "plan", "ssh w1 true", "up"])
def test_example_addresses_from_init_are_never_contacted(
    verb: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail_on_connect(*_: object) -> None:
        raise AssertionError(f"{verb} contacts a machine")

    monkeypatch.setattr(ssh, "connect", fail_on_connect)
    monkeypatch.setattr("os.execv", fail_on_connect)
    main.run(["init"])
    assert main.run(verb.split()) == 3
    assert "w1: 192.0.2.21 is an example address" in capsys.readouterr().err


def test_invalid_inventory_is_rejected_before_creating_anything(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("inventory.yml").write_text("all: {vars: {kubeforge: {nmae: x}}}\n")
    assert main.run(["up"]) == 3
    assert "did you mean name?" in capsys.readouterr().err
    assert [path.name for path in working_directory.iterdir()] == ["inventory.yml"]


def test_down_without_a_cluster_has_nothing_to_do(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    main.run(["init"])
    assert main.run(["down", "--yes"]) == 0
    assert main.run(["up"]) == 3  # with the addresses of examples
    capsys.readouterr()
    assert main.run(["down"]) == 0
    assert capsys.readouterr().out == "There is no cluster my-cluster: nothing to remove.\n"
    assert not (working_directory / ".kubeforge").exists()


def test_unreachable_control_plane_is_not_mistaken_for_no_cluster(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.socket() as unlistening:
        unlistening.bind(("127.0.0.1", 0))  # and does not listen
        host = {"ansible_host": "127.0.0.1", "ansible_port": unlistening.getsockname()[1]}
        inventory = {"all": {"children": {"control_plane": {"hosts": {"cp1": host}}}}}
        Path("inventory.yml").write_text(yaml.safe_dump(inventory))
        for arguments in (["down", "--yes"], ["kubeconfig"]):
            assert main.run(arguments) == 9
            stderr = capsys.readouterr().err
            assert "its control plane is unreachable" in stderr and "error: cp1: cannot be reached" in stderr
            assert "check that the machine is running" in stderr


def test_a_question_without_input_suggests_the_flag(working_directory, capsys, monkeypatch) -> None:
    main.run(["init"])
    states.write_atomic(working_directory / ".kubeforge/my-cluster/pki/ca.crt", "a cluster's")
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    assert main.run(["down"]) == 130
    printed = capsys.readouterr()
    assert "--yes" in printed.err and "resume" not in printed.err
    assert "Cancelled: nothing was removed." in printed.out


def test_declining_down_confirmation_removes_nothing(
    working_directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    main.run(["init"])
    ca_file = working_directory / ".kubeforge/my-cluster/pki/ca.crt"
    states.write_atomic(ca_file, "a cluster's")
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    assert main.run(["down"]) == 130
    assert "Cancelled: nothing was removed." in capsys.readouterr().out
    assert ca_file.exists()


@pytest.fixture
def machine() -> Iterator[ssh_server.SshServer]:
    """The inventory's only machine."""
    server = ssh_server.SshServer({})
    host = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    inventory = {"all": {"children": {"control_plane": {"hosts": {"cp1": host}}}}}
    Path("inventory.yml").write_text(yaml.safe_dump(inventory))
    yield server
    server.close()


@pytest.mark.usefixtures("machine")
@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["-u", "kublet"], "no machine has logs of a unit named kublet; did you mean kubelet?"),
        (["-u", "kubelet", "--since", "someday"], "cp1: Failed to parse timestamp: someday"),
        (["-m", "cp2"], "there is no machine 'cp2'; did you mean cp1?"),
    ],
)
def test_logs_command_reports_unknown_unit_machine_or_invalid_timestamp(
    arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["logs", *arguments]) in (3, 4)
    assert f"error: {told}\n" in capsys.readouterr().err


@pytest.mark.usefixtures("machine")
def test_ssh_passes_remote_command_options_with_or_without_double_dash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    started: list[list[str]] = []
    monkeypatch.setattr("os.execv", lambda program, line: started.append(line))
    for dashes in (["--"], []):
        main.run(["ssh", "cp1", *dashes, "systemctl", "--failed"])
    (hosts,) = (word.partition("=")[2] for word in started[0] if word.startswith("UserKnownHostsFile="))
    assert Path(hosts.strip('"')).parent.is_dir(), "before the first `up` too"
    assert [line[-4:] for line in started] == [["root@127.0.0.1", "--", "systemctl", "--failed"]] * 2


def test_backup_and_restore_need_a_cluster_and_a_file(
    working_directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    main.run(["init"])
    for arguments in (["backup"], ["restore", "none.db"]):
        assert main.run(arguments) == 9
        assert "kubeforge up" in capsys.readouterr().err


def test_version_command_and_flag_succeed() -> None:
    assert main.run(["version"]) == 0
    assert main.run(["--version"]) == 0


def test_crash_writes_traceback_to_file_and_not_to_terminal(
    working_directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_unexpected_error(inventory_path: Path | None) -> None:
        raise ZeroDivisionError("oops")

    monkeypatch.setattr("kubeforge.cli.common.open_cluster", raise_unexpected_error)
    assert main.run(["kubeconfig"]) == 1
    stderr = capsys.readouterr().err
    assert "ZeroDivisionError: oops" in stderr
    assert "Traceback" not in stderr
    [log] = (working_directory / "cache" / "kubeforge" / "crashes").iterdir()
    assert "Traceback" in log.read_text()


def test_interrupt_exits_130_and_says_how_to_resume(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(inventory_path: Path | None) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("kubeforge.cli.common.open_cluster", interrupted)
    assert main.run(["up"]) == 130
    assert "run the same command again to resume" in capsys.readouterr().err


def test_plain_progress_is_one_line_for_each_new_step() -> None:
    stream = io.StringIO()
    times = iter([0.0, 1.0, 2.0, 3.0, 4.0])
    view = progress.PlainReporter(stream, clock=lambda: next(times))
    view.stage_started("pki")
    view.step("cp1", "working")
    view.step("cp1", "working")
    view.stage_ended("pki", 2.0, "3 files")
    assert stream.getvalue().splitlines() == [
        "[   1.0s] pki: started",
        "[   2.0s] pki: cp1: working",
        "[   3.0s] pki: done in 2.0 s, 3 files",
    ]


def test_pipeline_stages_are_in_dependency_order() -> None:
    names = [stage.name for stage in up.STEPS]
    first = ["prepare", "provision", "preflight", "webhooks", "remove_machines", "pki"]
    middle = ["move_machines", "bundle", "preload_images", "etcd", "upgrade", "converge", "finish_moves"]
    middle += ["images", "builtin_objects", "close_ports"]
    middle += ["remove_features", "os_updates", "cni_addons", "remove_kube_proxy"]
    last = ["encryption", "verify", "remove_replaced", "user_addons", "encrypt_secrets", "backup"]
    assert names == [*first, *middle, *last]
    assert [stage.name for stage in up.steps_up_to("pki")] == first


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [
        ("upgrade apply v1.37.0", "up"),
        ("upgrade --help", "up"),
        ("reset --force", "down"),
        ("join 192.0.2.1:6443 --token x", "up"),
        ("apply", "up"),
        ("install", "up"),
        ("destroy", "down"),
        ("delete", "down"),
        ("remove-node", "remove"),
        ("cluster.yml", "up"),
        ("upgrade_cluster.yml", "up"),
        ("etcd-snapshot save", "backup"),
    ],
)
def test_commands_of_other_installers_suggest_kubeforge_equivalent(
    typed: str, suggested: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(typed.split()) == 64
    error, hint = capsys.readouterr().err.splitlines()
    assert error == f"error: there is no command {typed.split()[0]!r}"
    assert re.findall(r"`kubeforge ([\w-]+)", hint)[0] == suggested


def test_hints_for_other_installers_commands_name_only_existing_commands() -> None:
    commands = {*main.COMMANDS, *main.GROUPS}
    words = [word for group in equivalents.HINTS for word in group.split()]
    assert len(words) == len(set(words)) and commands.isdisjoint(words)
    assert set(re.findall(r"`kubeforge (\w[\w-]*)", " ".join(equivalents.HINTS.values()))) <= commands


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--user", "system:admin"], "reserved by Kubernetes"),
        (["--user", "ana", "--group", "system:masters"], "reserved by Kubernetes"),
        (["--user", "ana", "--for", "soon"], "not a duration"),
        (["--user", "ana", "--for", "0h"], "at most 365d"),
        (["--user", "ana", "--for", "366d"], "at most 365d"),
        (["--user", "ana", "--path"], "are mutually exclusive"),
        (["--group", "developers"], "--group needs --user"),
    ],
)
def test_kubeconfig_command_rejects_invalid_credential_options(
    arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["kubeconfig", *arguments]) == 64
    assert told in capsys.readouterr().err


def test_ipv6_address_in_error_is_not_rendered_as_emoji(capsys: pytest.CaptureFixture[str]) -> None:
    error_reporting.stderr.print("cp1: no answer at [fd00:95::b]:22", markup=False)
    assert "[fd00:95::b]:22" in capsys.readouterr().err
