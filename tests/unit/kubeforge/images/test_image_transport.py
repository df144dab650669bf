"""Files are streamed to and from a machine over SSH, without buffering in memory or waiting."""

import hashlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.images import nodes
from kubeforge.inventory import model
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer

SIZE = 20 << 20
_CHUNK = bytes(range(256)) * 256


@pytest.fixture
def server() -> Iterator[SshServer]:
    ssh_server = SshServer({"PATH": "/usr/bin:/bin", "WORD": "here"})
    try:
        yield ssh_server
    finally:
        ssh_server.close()


def machine(server: SshServer, **extra_variables: str) -> model.Machine:
    variables = {"ansible_host": "127.0.0.1", "ansible_port": server.port, "ansible_password": "secret"}
    return model.Machine(
        name="w1", address="127.0.0.1", groups=("workers",), variables=variables | extra_variables
    )


def test_large_files_are_uploaded_and_downloaded_over_ssh(server: SshServer, tmp_path: Path) -> None:
    state, chunks = states.ClusterState(tmp_path), SIZE // len(_CHUNK)
    expected = hashlib.sha256(_CHUNK * chunks).hexdigest()

    def upload(client: nodes.paramiko.SSHClient, node: model.Machine) -> str:
        return nodes.run_script_with_input(
            client, node, t"sha256sum; echo $WORD", (_CHUNK for _ in range(chunks))
        )

    def download(client: nodes.paramiko.SSHClient, node: model.Machine) -> int:
        return sum(
            len(part) for part in nodes.stream_script_output(client, node, t"head -c {SIZE} /dev/zero")
        )

    target = machine(server)
    assert nodes.run_on_machines([target], state, upload)["w1"].split() == [expected, "-", "here"]
    assert nodes.run_on_machines([target], state, download)["w1"] == SIZE


def test_failed_ssh_transfer_reports_reason(server: SshServer, tmp_path: Path) -> None:
    state = states.ClusterState(tmp_path)
    endless = (_CHUNK for _ in range(SIZE // len(_CHUNK)))
    with pytest.raises(errors.MachineError, match="w1: no space left"):
        nodes.run_on_machines(
            [machine(server)],
            state,
            lambda client, node: nodes.run_script_with_input(
                client, node, t"echo 'no space left' >&2; exit 1", endless
            ),
        )
    with pytest.raises(errors.MachineError, match=r"SSH authentication as .* failed"):
        nodes.run_on_machines(
            [machine(server, ansible_password="wrong")], state, nodes.read_containerd_contents
        )


def test_selection_without_nodes_is_no_error(tmp_path: Path) -> None:
    assert nodes.run_on_machines([], states.ClusterState(tmp_path), nodes.read_containerd_contents) == {}
