"""Ansible answers both kinds of sudo, over SSH and locally. `make test-servers` has the real sudo-rs."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge import resources
from kubeforge.converge import ansible, events
from kubeforge.state import local as states
from tests import sshd

#: The prompt and the messages are those of sudo-rs 0.2.13.
_SUDO_RS_PROMPT = "[sudo: %s] Password: "
_SUDO = """#!/bin/sh
while [ "$1" != -p ]; do
  [ "$1" = -n ] && echo 'sudo: interactive authentication is required' >&2 && exit 1
  shift
done
for attempt in 1 2 3; do
  printf '{prompt}' "$2" >&2
  read -r password || exit 1
  echo >&2
  [ "$password" = s3cret ] && shift 4 && exec timeout 60 "$@"
  echo 'sudo: Authentication failed, try again.' >&2
done
exit 1
"""
type RunTask = Callable[[str, str, str], tuple[events.Failure, ...]]


@pytest.fixture
def run_task(tmp_path: Path) -> Iterator[RunTask]:
    """Creates the directory `made` through a sudo with this prompt, and returns the failures."""
    state, server = states.ClusterState(tmp_path / "state"), sshd.Sshd(tmp_path)

    def run(connection: str, prompt: str, password: str) -> tuple[events.Failure, ...]:
        (sudo := tmp_path / "sudo").write_text(_SUDO.format(prompt=prompt))
        sudo.chmod(0o755)
        host = {"ansible_connection": connection, "ansible_become_password": password}
        if connection == "ssh":
            server.start()
            host |= server.machine().variables
        states.write_atomic(
            state.ansible_dir / "inventory.yml", yaml.safe_dump({"all": {"hosts": {"m1": host}}})
        )
        task = {"kubeforge.machine.files": {"directories": [{"path": f"{tmp_path}/made"}]}}
        play = {
            "hosts": "all",
            "become": True,
            "become_user": "other",
            "become_exe": str(sudo),
            "tasks": [task],
        }
        (tmp_path / "play.yml").write_text(yaml.safe_dump([play]))
        (tmp_path / "collections").symlink_to(resources.path("playbooks/collections"))
        return ansible.run(str(tmp_path / "play.yml"), state, 1, lambda event: None).failures

    yield run
    ansible.drop_ssh_connections(state)
    server.stop()


@pytest.mark.parametrize(
    ("connection", "prompt"),
    [("ssh", _SUDO_RS_PROMPT), ("local", _SUDO_RS_PROMPT), ("ssh", "Change your password soon:\\n%s")],
)
def test_sudo_gets_the_password(run_task: RunTask, tmp_path: Path, connection: str, prompt: str) -> None:
    assert run_task(connection, prompt, "s3cret") == ()
    assert (tmp_path / "made").is_dir()


@pytest.mark.parametrize(
    ("connection", "prompt", "password", "cause", "hint"),
    [
        ("ssh", _SUDO_RS_PROMPT, "wrong", "Incorrect sudo password", "correct ansible_become_password"),
        ("ssh", _SUDO_RS_PROMPT, "", "Missing sudo password", "add -K"),
        ("ssh", "LDAP Password: %.0s", "s3cret", "unknown sudo prompt 'LDAP Password:'", "passwordless sudo"),
        ("local", "Enter PIN:%.0s", "s3cret", "unknown sudo prompt 'Enter PIN:'", "passwordless sudo"),
    ],
)
def test_sudo_failure_names_its_cause_and_remedy(
    run_task: RunTask, connection: str, prompt: str, password: str, cause: str, hint: str
) -> None:
    [failure] = run_task(connection, prompt, password)
    assert cause in failure.cause and hint in failure.hint


def test_timeout_at_an_unrecognized_prompt_is_not_blamed_on_ssh() -> None:
    output = {"msg": "Timeout (17s) waiting for privilege escalation prompt: "}
    failure = events.failure_from_event(events.Event(event="result", status="unreachable", output=output))
    assert "passwordless sudo" in failure.hint
