"""Machines whose login shell prints text, or whose sudo is slow, over a real SSH connection."""

import errno
import gc
import hashlib
import io
import random
from string.templatelib import Template

import pytest

from kubeforge import errors
from kubeforge.images import nodes
from kubeforge.inventory import model
from kubeforge.preflight import inspection, sudo
from kubeforge.remote_state import lock, machines
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell
from tests.support.ssh_server import SshServer

NOISY = "echo 'Hello from the login'; printf 'no newline'; echo warning >&2; ({}); c=$?; echo Bye; exit $c"


@pytest.fixture
def connect(tmp_path):
    servers = []

    def start(login_script="{}", user="root"):
        servers.append(SshServer({"PATH": f"{tmp_path}:/usr/bin:/bin"}, login=login_script))
        variables = {"ansible_host": "127.0.0.1", "ansible_port": servers[-1].port}
        variables |= {"ansible_password": "secret", "ansible_user": user}
        machine = model.Machine(name="w1", address="127.0.0.1", groups=("workers",), variables=variables)
        return machine, ssh.connect(machine, tmp_path / "known_hosts")

    yield start
    for server in servers:
        server.close()


def test_command_output_excludes_login_shell_output(connect):
    machine, connection = connect(NOISY)
    with connection as client:
        assert ssh.run(client, t"cat; echo bad >&2; exit 3", "it's 100%") == ssh.Output(
            3, "it's 100%", "bad\n"
        )
        assert machines.as_root(client, machine, t"echo active") == "active\n"
        assert b"".join(nodes.stream_script_output(client, machine, t"head -c 1000000 /dev/zero")) == bytes(
            1_000_000
        )


def test_machine_lock_works_with_noisy_login_shell(connect, tmp_path, monkeypatch):
    command = lock.command(str(tmp_path / "lock"))
    monkeypatch.setattr(lock, "command", lambda: command)
    machine, connection = connect(NOISY)
    with connection as client:
        machine_lock = lock.MachineLock(
            client, machine, lock.Holder(who="ana", since="now", what="up", run="1")
        )
        machine_lock.send_heartbeat()
        assert "ana" in (tmp_path / "lock").read_text()
        machine_lock.release()
    assert (tmp_path / "lock").read_text() == ""


def test_ssh_login_that_runs_no_command_is_reported_with_its_output(connect, tmp_path):
    machine, _ = connect("echo 'Please login as the user admin'; exit 142; {}")
    with pytest.raises(ssh.Unreachable, match="did not run our command: Please login as the user admin"):
        inspection.gather_facts(machine, tmp_path / "known_hosts")


def test_sudo_delayed_by_dns_lookup_gives_etc_hosts_hint(connect, tmp_path, monkeypatch):
    for program, script in {"sudo": "exec sleep 3", "getent": "exit 2"}.items():
        (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / program).chmod(0o755)
    monkeypatch.setattr(sudo, "PROBE", Template(shell.render(sudo.PROBE).replace("timeout 4", "timeout 0.5")))
    machine, _ = connect(user="admin")
    with pytest.raises(ssh.Unreachable, match=r"sudo is slow because .* does not resolve") as raised:
        inspection.gather_facts(machine, tmp_path / "known_hosts")
    assert "/etc/hosts" in raised.value.hint


@pytest.mark.parametrize("seed", range(30))
def test_framed_output_is_independent_of_stream_chunking(seed):
    rng, marker = random.Random(seed), framing.new_marker()
    payload = b"".join(
        rng.choice([marker[: rng.randrange(len(marker))], b"\x1e", b"x\n"]) + b"." for _ in range(20)
    )
    payload += marker[: rng.randrange(5)]
    stream = io.BytesIO(marker[:7] + b"hello" + marker + payload + marker + b"bye")
    frame = framing.UnframedStream(lambda size: stream.read(rng.randint(1, 40)), marker)
    assert hashlib.sha256(frame.read()).digest() == hashlib.sha256(payload).digest()
    assert frame.saw_end_marker


def test_truncated_framed_output_is_marked_incomplete():
    marker = framing.new_marker()
    frame = framing.UnframedStream(io.BytesIO(marker + b"half").read, marker)
    assert (frame.read(), frame.saw_end_marker) == (b"half", False)


@pytest.mark.parametrize(
    "asks", ["", 'IFS= read -r given; [ "$given" = "s3 cret" ] || exit 1'], ids=["passwordless", "password"]
)
def test_the_sudo_password_never_reaches_the_command(connect, tmp_path, monkeypatch, asks):
    (tmp_path / "sudo").write_text(f'#!/bin/sh\n{asks}\nshift 3\nexec "$@"\n')
    (tmp_path / "sudo").chmod(0o755)
    command = lock.command(str(tmp_path / "lock"))
    monkeypatch.setattr(lock, "command", lambda: command)
    machine, connection = connect(user="admin")
    machine.variables["ansible_become_password"] = "s3 cret"
    with connection as client:
        machine_lock = lock.MachineLock(
            client, machine, lock.Holder(who="ana", since="now", what="up", run="1")
        )
        assert (tmp_path / "lock").read_text().startswith('{"who": "ana"')
        machine_lock.release()
        assert machines.as_root(client, machine, t"cat", "state") == "state"
        assert nodes.run_script_with_input(client, machine, t"cat", [b"\n\0tar"]) == "\n\0tar"


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EPIPE])
def test_a_local_error_is_not_an_ssh_failure(connect, number):
    with pytest.raises(OSError, match="local"), connect()[1]:
        raise OSError(number, "local")


def test_an_unreadable_archive_is_not_an_ssh_failure(connect, tmp_path):
    machine, connection = connect()
    chunks = (path.read_bytes() for path in [tmp_path / "missing.tar"])
    with pytest.raises(errors.BundleError, match=r"missing\.tar"), connection as client:
        nodes.run_script_with_input(client, machine, t"cat", chunks)


def test_a_timeout_after_the_login_is_an_ssh_failure(connect):
    with pytest.raises(ssh.Unreachable), connect()[1] as client:
        running = framing.Command(client, t"cat", 0.2)
        running.stdout.read()


def test_collecting_a_finished_command_prints_no_traceback(connect, monkeypatch):
    unraisable = []
    with connect()[1] as client:
        gc.collect()
        monkeypatch.setattr("sys.unraisablehook", unraisable.append)
        gc.disable()
        try:
            running = framing.Command(client, t"true", 30)
            running.stdout.read()
            gc.collect(0)  # A full collection finalizes what is created from here on first.
            assert running.wait_for_exit() == (0, "")
            del running
            gc.collect()
        finally:
            gc.enable()
    assert not unraisable


def test_input_for_a_command_that_has_exited_is_dropped_so_that_its_error_is_reported(connect):
    _, connection = connect()
    with connection as client:
        command = framing.Command(client, t"echo denied >&2; exit 3", 60)
        command.stdout.read()
        command.channel.recv_exit_status()
        command.send("x" * 2**22)
        assert command.wait_for_exit() == (3, "denied\n")
