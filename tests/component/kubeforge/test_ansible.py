"""The Ansible driver against the real ansible-playbook, run locally in its own directory."""

import getpass
import grp
import json
import os
import select
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest
import yaml

from kubeforge import resources
from kubeforge.commands import role_preview
from kubeforge.converge import ansible, events, records
from kubeforge.state import local as states


@pytest.fixture
def state(tmp_path: Path) -> Iterator[states.ClusterState]:
    cluster = states.ClusterState(tmp_path / "state")
    hosts = {name: {"ansible_connection": "local", "folder": str(tmp_path)} for name in ("m1", "m2")}
    inventory = {"all": {"vars": {"ansible_python_interpreter": "/usr/bin/python3"}, "hosts": hosts}}
    states.write_atomic(cluster.ansible_dir / "inventory.yml", yaml.safe_dump(inventory))
    yield cluster
    ansible.drop_ssh_connections(cluster)


def write_playbook(directory: Path, *tasks: Mapping[str, object], **play_options: str) -> str:
    path = directory / "play.yml"
    path.write_text(
        yaml.safe_dump(
            [{"name": "P", "hosts": "all", "gather_facts": False, "tasks": list(tasks), **play_options}]
        )
    )
    return str(path)


COPY = {
    "name": "Write a file",
    "ansible.builtin.copy": {
        "content": "new\n",
        "dest": "{{ folder }}/{{ inventory_hostname }}",
        "mode": "0600",
    },
}
SECRET = {
    "name": "Write a secret",
    "ansible.builtin.copy": {
        "content": "hunter2\n",
        "dest": "{{ folder }}/s-{{ inventory_hostname }}",
        "mode": "0600",
    },
    "no_log": True,
}


def test_changes_are_counted_per_machine_and_second_run_has_none(
    tmp_path: Path, state: states.ClusterState
) -> None:
    received: list[events.Event] = []
    first = ansible.run(write_playbook(tmp_path, COPY), state, 2, received.append)
    assert (first.code, first.summary.changed) == (0, {"m1": 1, "m2": 1})
    assert {e.host for e in received if e.event == "start" and e.task == "Write a file"} == {"m1", "m2"}
    assert ansible.run(write_playbook(tmp_path, COPY), state, 2, received.append).summary.changed == {
        "m1": 0,
        "m2": 0,
    }


def test_check_mode_reports_diffs_and_hides_secrets(tmp_path: Path, state: states.ClusterState) -> None:
    (tmp_path / "m1").write_text("old\n")
    received: list[events.Event] = []
    result = ansible.run(
        write_playbook(tmp_path, COPY, SECRET),
        state,
        2,
        received.append,
        arguments=("--check", "--diff"),
        log_name="plan",
    )
    items = role_preview.items_from_events(received)["m1"]
    assert [item.diff.splitlines()[1:] for item in items] == [["-old", "+new"], []]
    assert (tmp_path / "m1").read_text() == "old\n"
    assert not (tmp_path / "s-m1").exists()
    assert "hunter2" not in result.log.read_text() + repr(received)


def test_failed_task_is_reported_with_machine_and_output(tmp_path: Path, state: states.ClusterState) -> None:
    broken = {
        "name": "Break",
        "ansible.builtin.shell": "echo line; echo cause >&2; exit 3",
        "when": "inventory_hostname == 'm2'",
    }
    result = ansible.run(write_playbook(tmp_path, broken), state, 2, lambda event: None)
    [failure] = result.failures
    assert (failure.machine, failure.step) == ("m2", "Break")
    assert "cause" in failure.excerpt
    assert "failed      m2: Break" in result.log.read_text()


@pytest.mark.parametrize("under_way", [False, True])
def test_interrupt_stops_ansible_and_its_children(
    tmp_path: Path, state: states.ClusterState, under_way: bool
) -> None:
    """Interrupts just as a worker is forked, and while a task that ignores signals is running."""
    pipe, started = tmp_path / "pipe", tmp_path / "begun"
    os.mkfifo(started)
    script = f"trap '' INT TERM; mkfifo {pipe}.$$; echo >{started}; exec cat {pipe}.$$"
    hang = {"name": "Hang", "ansible.builtin.shell": script}
    processes: list[int] = []

    def stop(event: events.Event) -> None:
        if event.event == "start" and event.task == "Hang":
            if under_way:
                started.read_text()
            raise KeyboardInterrupt

    before = set(threading.enumerate())
    with pytest.raises(KeyboardInterrupt):
        ansible.run(write_playbook(tmp_path, hang), state, 2, stop)
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if str(tmp_path).encode() in process.read_bytes():
                processes.append(int(process.parent.name))
        except OSError:
            continue
    assert processes == []
    assert set(threading.enumerate()) <= before  # threads of earlier tests may have ended


def test_threaded_tasks_run_concurrently_with_per_machine_variables(
    tmp_path: Path, state: states.ClusterState
) -> None:
    """Our tasks run in threads and others in forks. m1 continues only after m2 has run its next task."""
    pipe = tmp_path / "m1"
    os.mkfifo(pipe)
    file = {"dest": "{{ folder }}/{{ inventory_hostname }}", "content": "of {{ inventory_hostname }}"}
    file |= {"owner": getpass.getuser(), "group": grp.getgrgid(os.getgid()).gr_name}
    write = {"name": "Write", "kubeforge.machine.files": {"files": [file]}, "register": "wrote"}
    free = {"name": "Free", "ansible.builtin.shell": f"echo >{pipe}", "when": "inventory_hostname == 'm2'"}
    condition = "wrote.written == [folder ~ '/' ~ inventory_hostname]"
    assertion = {"name": "Own", "ansible.builtin.assert": {"that": condition}}
    (tmp_path / "collections").symlink_to(resources.path("playbooks") / "collections")
    result = ansible.run(
        write_playbook(tmp_path, write, free, assertion, strategy="free"), state, 2, lambda event: None
    )
    assert result.code == 0, result.log.read_text()
    assert [(tmp_path / name).read_text() for name in ("m1", "m2")] == ["of m1", "of m2"]


def test_ansible_and_its_children_die_with_a_killed_run(tmp_path: Path, state: states.ClusterState) -> None:
    """In the middle of a long step, when Ansible writes no event that could fail."""
    alive_pipe = tmp_path / "alive"
    os.mkfifo(alive_pipe)
    hang = {"name": "Hang", "ansible.builtin.shell": f"exec sleep 60 >{alive_pipe}"}
    program = (
        "import pathlib, sys; from kubeforge.state import local as state; "
        "from kubeforge.converge import ansible; "
        "ansible.run(sys.argv[1], state.ClusterState(pathlib.Path(sys.argv[2])), 1, lambda event: None)"
    )
    arguments = [sys.executable, "-c", program, write_playbook(tmp_path, hang, hosts="m1"), str(state.root)]
    with subprocess.Popen(arguments) as run, alive_pipe.open() as step:
        run.kill()
        assert select.select([step], [], [], 30)[0], "the step still holds the pipe open"


def run_behind_sudo_password(directory, state, task, password, *arguments):
    sudo = directory / "sudo"
    sudo.write_text(
        '#!/bin/sh\nwhile [ "$1" != -p ]; do shift; done\nprintf %s "$2" >&2\nread -r password\n'
        f'[ "$password" = {password} ] || exit 1\nshift 4\nexec timeout 30 "$@"\n'
    )
    sudo.chmod(0o755)
    task = task | {"become": True, "become_user": "other", "become_exe": str(sudo)}
    task["vars"] = task.get("vars", {}) | {"ansible_become_password": password}
    (directory / "collections").symlink_to(resources.path("playbooks/collections"))
    received: list[events.Event] = []
    playbook = write_playbook(directory, task)
    result = ansible.run(playbook, state, 1, received.append, arguments=("--limit", "m1", *arguments))
    assert not result.failures
    assert "Warning" not in result.log.read_text()
    return received


def test_local_connection_passes_input_to_programs_behind_a_sudo_password(
    tmp_path: Path, state: states.ClusterState
) -> None:
    # Without pipelining, Ansible gives sudo a terminal and drops the input, so the program waits forever.
    task = {"name": "Create", "kubeforge.machine.files": {"directories": [{"path": f"{tmp_path}/made"}]}}
    run_behind_sudo_password(tmp_path, state, task, "s3cret")
    assert (tmp_path / "made").is_dir()


def test_a_sudo_password_that_is_an_ordinary_word_does_not_change_a_rollout(
    tmp_path: Path, state: states.ClusterState
) -> None:
    """ansible-core 2.22 replaces a password wherever it occurs in a result, even in a path."""
    task = {"name": "Wait", "kubeforge.machine.ready": {"names": ["kubelet"], "held": True}}
    task["vars"] = {"kubeforge_rollout": {"step": "hold", "held": str(tmp_path)}}
    received = run_behind_sudo_password(tmp_path, state, task, "kubelet")
    [call] = [json.loads(event.rendered_call) for event in received if event.rendered_call]
    assert call["params"]["names"] == ["kubelet"]


def test_a_sudo_password_that_is_an_ordinary_word_does_not_change_a_plan(
    tmp_path: Path, state: states.ClusterState
) -> None:
    task = {"name": "Create", "kubeforge.machine.files": {"directories": [{"path": f"{tmp_path}/kubeforge"}]}}
    received = run_behind_sudo_password(tmp_path, state, task, "kubeforge", "--check", "--diff")
    assert f"{tmp_path}/kubeforge" in repr(role_preview.items_from_events(received)["m1"])


def test_a_failure_is_reported_with_its_loop_item_and_without_masks(
    tmp_path: Path, state: states.ClusterState
) -> None:
    """A mask in a well-known text would reveal the password, and hide the text from our hints."""
    task = {"name": "Break", "ansible.builtin.raw": "echo No space left >&2; exit {{ item }}", "loop": [0, 3]}
    received = run_behind_sudo_password(tmp_path, state, task | {"ignore_errors": True}, "space")
    [output] = [event.output for event in received if event.status == "ignored"]
    assert (output["item"], output["rc"], output["stderr"].strip()) == (3, 3, "No space left")


def test_deferred_wait_for_services_is_recorded_for_the_drift_check(
    tmp_path: Path, state: states.ClusterState
) -> None:
    """No other call notices a service that keeps crashing, because systemd reports it as activating."""
    (tmp_path / "collections").symlink_to(resources.path("playbooks/collections"))
    task = {"name": "Wait", "kubeforge.machine.ready": {"names": ["log-shipper"], "held": True}}
    (log := tmp_path / "m1").touch()
    arguments = ("--limit", "m1", "--extra-vars", json.dumps({"kubeforge_records": str(tmp_path)}))
    result = ansible.run(write_playbook(tmp_path, task), state, 1, lambda event: None, arguments=arguments)
    records.save(state, "m1", {}, log, None)
    record = records.read(state, "m1")
    assert record and not result.failures
    assert [(call.programs[-1], call.params["names"]) for call in record.calls] == [
        ("ready", ["log-shipper"])
    ]
