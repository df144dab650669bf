"""Reaching cloud machines through the cloud's CLI. A fake CLI records its arguments and forwards the
connection to a local SSH server.
"""

import contextlib
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import paramiko
import pytest

from kubeforge.config import cloud, providers
from kubeforge.inventory import clouds, connection, load
from kubeforge.providers import interface
from kubeforge.providers.local import keys
from kubeforge.providers.stacks import automation, provider
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_PROGRAM = """\
#!{python}
import os, socket, sys, threading
with open("{log}", "a") as log:
    log.write(" ".join([os.path.basename(sys.argv[0]), *sys.argv[1:]]) + "\\n")
link = socket.create_connection(("127.0.0.1", {port}))
def back():
    while data := link.recv(65536):
        os.write(1, data)
threading.Thread(target=back, daemon=True).start()
while data := os.read(0, 65536):
    link.sendall(data)
"""


class Server(paramiko.ServerInterface):
    """Accepts any key, and responds to a command by echoing it."""

    def check_auth_publickey(self, username: str, key: paramiko.PKey) -> int:
        return paramiko.AUTH_SUCCESSFUL

    def get_allowed_auths(self, username: str) -> str:
        return "publickey"

    def check_channel_request(self, kind: str, chanid: int) -> int:
        return paramiko.OPEN_SUCCEEDED

    def check_channel_exec_request(self, channel: paramiko.Channel, command: bytes) -> bool:
        def send_reply() -> None:
            with contextlib.suppress(EOFError):  # the client has gone
                channel.sendall(command)
                channel.send_exit_status(0)
                channel.close()

        threading.Timer(0, send_reply).start()
        return True


@pytest.fixture
def port() -> Iterator[int]:
    """The port of a server that handles one connection."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        transports: list[paramiko.Transport] = []

        def serve() -> None:
            transport = paramiko.Transport(listening.accept()[0])
            transports.append(transport)
            transport.add_server_key(paramiko.ECDSAKey.generate())
            transport.start_server(server=Server())

        thread = threading.Thread(target=serve)
        thread.start()
        yield int(listening.getsockname()[1])
        thread.join(20)
        for open_transport in transports:
            open_transport.close()


_INVENTORY = """\
all:
  vars:
    kubeforge:
      name: prod
      provider: {name}
      cloud:
        region: {region}
        {more}
        access: {{mode: {mode}}}
        control_plane: {{count: 1}}
        pools: []
"""
WAYS: dict[str, tuple[str, str, str, str, str]] = {
    "ssm": (
        "aws",
        "eu-central-1",
        "tags: {}",
        "aws:///eu-central-1a/i-0123",
        "aws ssm start-session --region eu-central-1 --target i-0123 --document-name AWS-StartSSHSession "
        "--parameters portNumber=22",
    ),
    "iap": (
        "gcp",
        "europe-west3",
        "project: mine",
        "gce://mine/europe-west3-a/prod-cp1",
        "gcloud compute start-iap-tunnel prod-cp1 22 --listen-on-stdin --project=mine --zone=europe-west3-a "
        "--verbosity=error",
    ),
}


def cluster(directory: Path, mode: str) -> tuple[Path, states.ClusterState]:
    """An inventory, and state that records that its machine was created."""
    name, region, extra_settings, identity, _ = WAYS[mode]
    path = directory / "cloud.yml"
    path.write_text(_INVENTORY.format(name=name, region=region, more=extra_settings, mode=mode))
    state = states.ClusterState.for_inventory(path, "prod")
    machine = cloud.CloudMachine(
        name="cp1",
        group="control_plane",
        address="10.80.128.4",
        provider_id=identity,
        size=providers.CLOUDS[name].sizes["x86_64"],
    )
    outputs = cloud.CloudOutputs(machines=(machine,), api_host="api.example", ssh_user="admin")
    states.write_atomic(clouds.outputs_file(state), msgspec.json.encode(outputs))
    keys.load_or_generate(clouds.ssh_key_path(state))
    return path, state


@pytest.mark.parametrize("mode", ["ssm", "iap"])
def test_ssh_connects_through_cloud_cli_proxy_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, port: int, mode: str
) -> None:
    path, state = cluster(tmp_path, mode)
    *_, expected = WAYS[mode]
    log = tmp_path / "log"
    executable = tmp_path / expected.partition(" ")[0]
    executable.write_text(_PROGRAM.format(python=sys.executable, log=log, port=port))
    executable.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (machine,) = load.load(path).machines
    command = ["ssh", "-F", "none", "-i", str(machine.ssh_key), "-o", "BatchMode=yes"]
    command += ["-o", f"UserKnownHostsFile={state.known_hosts}", "-o", "StrictHostKeyChecking=accept-new"]
    command += [*connection.ssh_arguments(machine), f"{machine.ssh_user}@{machine.ssh_host}", "hostname"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.stdout == "hostname", result.stderr
    assert log.read_text() == f"{expected}\n"
    assert state.known_hosts.read_text().startswith("10.80.128.4 ")


@pytest.mark.parametrize("mode", ["ssm", "iap"])
def test_missing_program_gives_one_line_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    path, state = cluster(tmp_path, mode)
    monkeypatch.setenv("PATH", "/nonexistent")
    name = WAYS[mode][-1].partition(" ")[0]
    inventory = load.load(path)
    with (
        pytest.raises(ssh.Unreachable, match=f"proxy command needs {name}, which is not installed on"),
        ssh.connect(inventory.machines[0], state.known_hosts),
    ):
        pass
    settings: Any = interface.ProvisionSettings(
        provider=inventory.settings.provider,
        cluster_name="prod",
        state_dir=state.root,
        cloud=inventory.settings.cloud,
    )
    monkeypatch.setattr(automation, "Stack", None)
    with pytest.raises(
        interface.ProvisionError, match=f"needs the program {name}, which is not installed on this computer"
    ):
        provider.StackProvider(settings).ensure((), lambda machine, text: None)
