"""A command's output and total time are limited, whichever stream it uses."""

import contextlib

import pytest

from kubeforge.ssh import client as ssh
from kubeforge.ssh import limits, process_client


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(limits, "MAX_OUTPUT_BYTES", 1 << 20)
    with contextlib.closing(process_client.LocalClient()) as client:
        yield client


@pytest.mark.parametrize("stdin", ["", "x" * (4 << 20)], ids=["reading", "sending"])
@pytest.mark.parametrize("stream", [1, 2])
def test_command_that_floods_a_stream_is_stopped(client, stream, stdin):
    with pytest.raises(OSError, match="printed more than 1 MiB") as raised:
        ssh.run(client, t"head -c 50M /dev/zero >&{stream}", stdin)
    assert not ssh.is_local_error(client, raised.value)


@pytest.mark.parametrize("stream", [1, 2])
def test_command_that_trickles_output_is_stopped(client, monkeypatch, stream):
    monkeypatch.setattr(limits, "WAITS_PER_COMMAND", 0.005)
    with pytest.raises(TimeoutError, match=r"no response within 0\.3 s"):
        ssh.run(client, t"for _ in $(seq 400); do echo >&{stream}; sleep 0.05; done", timeout=60)


def test_error_output_larger_than_a_pipe_is_complete(client):
    output = ssh.run(client, t"head -c 300000 /dev/zero >/dev/stderr; echo done; exit 3")
    assert (output.code, output.stdout, len(output.stderr)) == (3, "done\n", 300000)
