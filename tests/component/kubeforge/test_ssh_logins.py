"""KubeForge logs in wherever ssh does, explains why it cannot, and leaves no process behind."""

import hashlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from kubeforge.converge import ansible, variables
from kubeforge.images import nodes
from kubeforge.inventory import load
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from kubeforge.state import local as states
from tests import sshd
from tests.support.ssh_server import SshServer
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(not sshd.program(), reason="needs sshd")


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.delenv("SSH_ASKPASS", raising=False)
    server = sshd.Sshd(tmp_path)
    yield server
    masters.close_idle()
    server.stop()


def echo(server, machine):
    with ssh.connect(machine, server.known_hosts) as client:
        return ssh.run(client, t"cat", "hello").stdout


def failure(server, machine):
    with pytest.raises(ssh.Unreachable) as raised:
        echo(server, machine)
    return f"{raised.value.cause} | {raised.value.hint}"


@pytest.mark.parametrize(
    ("config", "server_settings"),
    [
        pytest.param("Include {directory}/included", "", id="include"),
        pytest.param("{host}IdentityFile {directory}/gone\nIdentityFile {key}", "", id="missing-key"),
        pytest.param("{host}Match originalhost node1 exec true\nIdentityFile {key}", "", id="match"),
        pytest.param("{plain}", "KexAlgorithms sntrup761x25519-sha512@openssh.com", id="key-exchange"),
        pytest.param("{plain}", "Ciphers chacha20-poly1305@openssh.com\nMaxSessions 1", id="hardened"),
        pytest.param("{plain}RemoteCommand tmux\nRequestTTY force\nLogLevel QUIET", "", id="interactive"),
        pytest.param("{plain}LocalForward {port} 127.0.0.1:1\nExitOnForwardFailure yes", "", id="forwarding"),
        pytest.param(
            "{plain}ControlMaster auto\nControlPath {directory}/c\nControlPersist 9", "", id="master"
        ),
        pytest.param("{plain}ProxyJump jump\n{jump}", "", id="jump-host"),
    ],
)
def test_ssh_configuration_decides_the_login(server, tmp_path, config, server_settings):
    plain = f"{server.host_block()}IdentityFile {server.key}\n"
    jump = f"{server.host_block('jump')}IdentityFile {server.key}\nUserKnownHostsFile {tmp_path}/jump\n"
    (tmp_path / "included").write_text(plain)
    (tmp_path / "included").chmod(0o600)
    server.start(server_settings)
    config = config.format(
        directory=tmp_path,
        host=server.host_block(),
        key=server.key,
        port=server.port,
        plain=plain,
        jump=f"{jump}StrictHostKeyChecking accept-new",
    )
    machine = server.machine(config)
    assert [echo(server, machine), echo(server, machine)] == ["hello", "hello"]
    assert not (tmp_path / "c").exists()


# Delivers what the client sends within 50 ms in one piece, as a busy server reads it.
BATCHING_PROXY = """
import os, select, socket, sys, time
server = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
data = True
while data:
    if server in select.select([0, server], [], [])[0]:
        os.write(1, data := server.recv(4096))
    else:
        time.sleep(0.05)
        server.sendall(data := os.read(0, 65536))
"""


def test_session_opens_although_the_server_still_counts_the_previous_one(server, tmp_path):
    server.start("MaxSessions 1")
    (tmp_path / "proxy.py").write_text(BATCHING_PROXY)
    proxy = f"ProxyCommand {sys.executable} {tmp_path}/proxy.py %p"
    machine = server.machine(f"{server.host_block()}IdentityFile {server.key}\n{proxy}")
    with ssh.connect(machine, server.known_hosts) as client:
        assert [ssh.run(client, t"echo {number}").stdout for number in (1, 2)] == ["1\n", "2\n"]
    assert echo(server, machine) == "hello"
    assert server.logins() == 1


def test_server_that_allows_no_session_is_reported(server):
    server.start("MaxSessions 0")
    assert "MaxSessions" in failure(server, server.machine())


def test_key_exchange_that_the_user_prefers_is_kept(server):
    slow = "sntrup761x25519-sha512@openssh.com"
    server.start(f"KexAlgorithms curve25519-sha256,{slow}\nLogLevel DEBUG")
    config = f"{server.host_block()}IdentityFile {server.key}\n"
    for preference, expected in (
        ("", "curve25519-sha256"),
        (f"KexAlgorithms {slow},curve25519-sha256", slow),
        ("KexAlgorithms -diffie-hellman-*", "curve25519-sha256"),
        ("KexAlgorithms=+diffie-hellman-group14-sha1", "curve25519-sha256"),
        ("KexAlgorithms -curve25519*", slow),
        (f"KexAlgorithms ^{slow},ecdh-sha2-nistp256", slow),
    ):
        masters.close_idle()
        assert echo(server, server.machine(config + preference)) == "hello"
        assert re.findall(r"kex: algorithm: (\S+)", server.log.read_text())[-1] == expected


def test_certificate_file_logs_in(server, tmp_path):
    key = sshd.generate_key(tmp_path / "signed")
    subprocess.run(["ssh-keygen", "-qs", server.ca, "-I", "me", "-n", server.user, f"{key}.pub"], check=True)
    (tmp_path / "signed-cert.pub").rename(tmp_path / "certificate")
    server.start()
    config = f"{server.host_block()}IdentityFile {key}\nCertificateFile {tmp_path}/certificate"
    assert echo(server, server.machine(config)) == "hello"


def test_identity_agent_logs_in(server, tmp_path):
    server.start()
    with subprocess.Popen(["ssh-agent", "-D", "-a", "agent"], stdout=subprocess.PIPE, cwd=tmp_path) as agent:
        try:
            agent.stdout.readline()
            environment = os.environ | {"SSH_AUTH_SOCK": "agent"}
            subprocess.run(["ssh-add", "-q", server.key], env=environment, cwd=tmp_path, check=True)
            assert (
                echo(server, server.machine(f"{server.host_block()}IdentityAgent {tmp_path}/agent"))
                == "hello"
            )
        finally:
            agent.terminate()


def command_lines(text):
    """The command lines of the running processes that contain `text`."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found.append(file.read_bytes().decode(errors="replace"))
        except OSError:
            continue  # It has exited.
    return [line for line in found if text in line]


def test_key_passphrase_is_used_and_is_in_no_argument(server, tmp_path):
    passphrase = f"it's $HOME {os.urandom(4).hex()}"
    key = sshd.generate_key(tmp_path / "locked", passphrase=passphrase)
    server.authorized_keys.write_text((tmp_path / "locked.pub").read_text())
    server.start()
    config = f"{server.host_block()}IdentityFile {key}"
    assert "has a passphrase | load the key into the SSH agent" in failure(server, server.machine(config))
    assert echo(server, server.machine(config, ansible_ssh_private_key_passphrase=passphrase)) == "hello"
    assert command_lines(str(server.known_hosts)) and not command_lines(passphrase)


def test_machine_password_is_not_sent_to_the_jump_host(server, tmp_path):
    jump_host = SshServer({})  # It would accept the password, and then refuse to forward.
    jump = (
        f"Host jump\nHostName 127.0.0.1\nPort {jump_host.port}\nUser gate\nUserKnownHostsFile {tmp_path}/j\n"
    )
    try:
        config = f"{server.host_block()}ProxyJump jump\n{jump}"
        assert "jump host [127.0.0.1]" in failure(server, server.machine(config, ansible_password="secret"))
        machine = server.machine(f"{config}StrictHostKeyChecking accept-new", ansible_password="secret")
        assert "authentication as gate@127.0.0.1 failed" in failure(server, machine)
    finally:
        jump_host.close()


@pytest.mark.parametrize(
    ("extra", "expected"),
    [
        ("", "authentication as {user}@127.0.0.1 failed: no key or password was accepted | set ansible_user"),
        ("Nonsense yes", "SSH settings cannot be read: {config}: line 5: Bad configuration option"),
        ("KexAlgorithms ecdh-sha2-nistp256", "no algorithm in common: no matching key exchange method"),
        ("ProxyCommand no-such-tunnel %h", "needs no-such-tunnel, which is not installed"),
        ("ProxyCommand sh -c 'echo token expired >&2'", "through its proxy: token expired"),
    ],
)
def test_failed_login_names_its_cause(server, tmp_path, extra, expected):
    server.start()
    machine = server.machine(f"{server.host_block()}{extra}\nIdentityFile {server.ca}")
    assert expected.format(user=server.user, config=server.client_config) in failure(server, machine)


@pytest.mark.parametrize("kind", ["ed25519", "ecdsa"])
def test_changed_host_key_is_rejected_whatever_the_user_configures(server, tmp_path, kind):
    server.start()
    machine = server.machine()
    machine.variables["ansible_ssh_args"] = (
        "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o NoHostAuthenticationForLocalhost=yes"
    )
    assert echo(server, machine) == "hello"
    assert server.known_hosts.read_text().startswith(f"[127.0.0.1]:{server.port} ssh-ed25519 ")
    assert server.known_hosts.stat().st_mode & 0o777 == 0o600
    server.stop()
    server.host_key = sshd.generate_key(tmp_path / "new", kind=kind)
    server.start()
    message = failure(server, machine)
    assert message.startswith("its SSH host key has changed (") and message.endswith(str(server.known_hosts))
    server.known_hosts.write_text("")
    assert echo(server, machine) == "hello"


def test_connection_is_reused_until_the_machine_stops(server):
    server.start()
    machine = server.machine()
    assert [echo(server, machine) for _ in range(4)] == ["hello"] * 4
    assert server.logins() == 1
    server.stop()
    assert f"cannot be reached by SSH at 127.0.0.1:{server.port}: Connection refused" in failure(
        server, machine
    )


def test_stopped_machine_is_tried_once_whatever_the_user_configures(server):
    machine = server.machine(f"{server.host_block()}ConnectionAttempts 100")
    assert "Connection refused" in failure(server, machine)


def test_lost_connection_is_not_reported_as_a_failed_command(server):
    server.start()
    with (
        pytest.raises(ssh.Unreachable, match="the connection broke"),
        ssh.connect(server.machine(), server.known_hosts) as client,
    ):
        server.stop()
        ssh.run(client, t"true")


def test_large_streams_pass_in_both_directions_at_once(server):
    server.start()
    machine, data = server.machine(ansible_user=server.user), os.urandom(8 << 20).hex()
    with ssh.connect(machine, server.known_hosts) as client:
        output = ssh.run(client, t"tee /dev/null; head -c 300000 /dev/zero >&2; exit 255", data)
        assert (output.code, len(output.stderr)) == (255, 300000)
        assert hashlib.sha256(output.stdout.encode()).digest() == hashlib.sha256(data.encode()).digest()
        machine.variables["ansible_user"] = "root"  # no sudo
        with pytest.raises(ssh.Unreachable, match="disk is full"):
            nodes.run_script_with_input(client, machine, t"echo disk is full >&2; exit 1", [data.encode()])


def test_client_still_offers_paramikos_interface(server):
    server.start("KexAlgorithms ecdh-sha2-nistp256")
    access = {"ansible_port": server.port, "ansible_ssh_private_key_file": str(server.key)}
    machine = server.machine(ansible_host="127.0.0.1", ansible_user=server.user, **access)
    with ssh.connect(machine, server.known_hosts) as client:
        stdin, stdout, stderr = client.exec_command("cat; echo $A >&2; exit 3", environment={"A": "b"})
        stdin.write("one\n")
        stdin.close()
        assert (list(stdout), stderr.read(), stdout.channel.recv_exit_status()) == (["one\n"], b"b\n", 3)
        with client.open_sftp() as sftp:
            assert "sshd_config" in sftp.listdir(str(server.directory))


_HOLD = """
import json, pathlib, sys
from kubeforge.inventory import model
from kubeforge.ssh import client, processes
machine = model.Machine(name="w1", address="", groups=(), variables=json.loads(sys.argv[1]))
known_hosts = pathlib.Path(sys.argv[2])
with client.connect(machine, known_hosts) as busy:
    with client.connect(machine, known_hosts):
        pass
    files = busy.exec_command("cat")
    print(processes.private_directory(), flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL, None])
def test_no_ssh_process_outlives_kubeforge(server, signal_number):
    server.start()
    command = [sys.executable, "-c", _HOLD, json.dumps(server.machine().variables), server.known_hosts]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        directory = process.stdout.readline().strip()
        assert len([line for line in command_lines(f"{directory}/") if "ssh\0" in line]) == 2
        if signal_number:
            process.send_signal(signal_number)
    eventually(lambda: not command_lines(directory) and not Path(directory).exists(), what="the cleanup")


def test_ansible_logs_in_with_an_alias_from_the_file_that_ansible_cfg_names(server, tmp_path, monkeypatch):
    server.start()
    server.machine(f"{server.host_block()}IdentityFile {server.key}\nRemoteCommand tmux\nRequestTTY force")
    (tmp_path / "ansible.cfg").write_text(f"[ssh_connection]\nssh_args = -F {server.client_config}\n")
    monkeypatch.setenv("ANSIBLE_CONFIG", str(tmp_path))
    (tmp_path / "hosts").write_text(
        "[control_plane]\nnode1 kubeforge_address=192.0.2.1 ansible_become=false\n"
    )
    inventory = load.load(tmp_path / "hosts")
    (machine,) = inventory.machines
    state = states.ClusterState(tmp_path / "state")
    with ssh.connect(machine, state.known_hosts) as client:
        assert ssh.run(client, t"echo $SSH_CONNECTION").stdout.split()[-1] == str(server.port)
    host = variables.host_variables(inventory, machine, state, {})
    states.write_atomic(state.ansible_dir / "inventory.yml", json.dumps({"all": {"hosts": {"node1": host}}}))
    play = [{"hosts": "all", "tasks": [{"ansible.builtin.raw": f"touch {tmp_path}/reached"}]}]
    (tmp_path / "play.yml").write_text(json.dumps(play))
    monkeypatch.setattr(ansible.resources, "path", lambda name: tmp_path / name)
    result = ansible.run("play.yml", state, 1, lambda event: None)
    ansible.drop_ssh_connections(state)
    assert not result.failures and (tmp_path / "reached").exists()


@pytest.mark.parametrize("proxy", ["ProxyJump jump", "ProxyCommand ssh -F {config} -W %h:%p jump"])
def test_closing_a_connection_keeps_others_through_the_same_jump_host(server, proxy):
    server.start()
    with tempfile.TemporaryDirectory(dir="/tmp") as sockets:
        first = server.machine(
            f"Host node1 node2\n{proxy.format(config=server.client_config)}\n{server.host_block('*')}"
            f"IdentityFile {server.key}\nStrictHostKeyChecking accept-new\n"
            f"UserKnownHostsFile {sockets}/keys\nControlMaster auto\nControlPath {sockets}/%n\n"
        )
        second = server.machine(server.client_config.read_text(), ansible_host="node2")
        assert echo(server, first) == "hello"
        with ssh.connect(second, server.known_hosts) as client:
            masters.close_idle()
            assert ssh.run(client, t"cat", "hello").stdout == "hello"
        assert server.logins() == 4
