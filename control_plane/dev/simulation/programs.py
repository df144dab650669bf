"""The few programs that simulated containers have, and the streams of ``kubectl exec`` and ``attach``.

Source: kubernetes pkg/kubelet/cri/streaming, k8s.io/apimachinery/pkg/util/remotecommand.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Final, Protocol

import msgspec

from control_plane.api import meta, v1
from control_plane.apiserver.endpoints.connect import spdy
from control_plane.node.kubelet import pod_util

_NOT_FOUND: Final = 127
_CHUNK: Final = 65536


class Container(msgspec.Struct, frozen=True):
    """Identifies the container in which a command runs."""

    pod: v1.Pod
    name: str


class Result(msgspec.Struct, frozen=True):
    """The output and exit code of a simulated command."""

    output: str = ""
    code: int = 0
    error: str = ""


def run(container: Container, command: Sequence[str]) -> Result | None:
    """Simulates a command. Returns None if it copies its input to its output."""
    program, arguments = command[0].rpartition("/")[2], command[1:]
    match program:
        case "cat" if not arguments:
            return None
        case "echo":
            return Result(" ".join(arguments) + "\n")
        case "true":
            return Result()
        case "false":
            return Result(code=1)
        case "hostname":
            return Result(meta.name_of(container.pod) + "\n")
        case "env":
            return Result(
                "".join(f"{name}={value}\n" for name, value in _container_env_vars(container).items())
            )
    text = (
        "OCI runtime exec failed: exec failed: unable to start container process: "
        f'exec: "{command[0]}": executable file not found in $PATH: unknown'
    )
    return Result(code=_NOT_FOUND, error=text)


def _container_env_vars(container: Container) -> Mapping[str, str]:
    spec = pod_util.find_container(container.pod, container.name) or {}
    variables = {item["name"]: str(item["value"]) for item in spec.get("env") or () if "value" in item}
    return {"HOSTNAME": meta.name_of(container.pod), **variables}


def simulated_log_output(container: v1.Container, image: str) -> str:
    """Returns a container's log: the arguments of ``echo``, or a placeholder for other commands."""
    command_line = [*(container.get("command") or ()), *(container.get("args") or ())]
    if command_line and command_line[0].rpartition("/")[2] == "echo":
        return " ".join(command_line[1:])
    return f"simulated container of {image}"


class Reader(Protocol):
    async def read(self, size: int, /) -> bytes: ...


class Writer(Protocol):
    def write(self, data: bytes, /) -> None: ...

    async def drain(self) -> None: ...


async def serve_exec_session(
    reader: Reader,
    writer: Writer,
    query: Mapping[str, Sequence[str]],
    container: Container,
    command: Sequence[str] | None,
) -> None:
    """Serves one exec session, or an attach session without output if ``command`` is None."""
    writer.write(
        b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n"
        b"X-Stream-Protocol-Version: v4.channel.k8s.io\r\n\r\n"
    )
    session = spdy.Session(first_stream=2)
    streams: dict[str, int] = {}
    expected_streams = 1 + sum(name in query for name in ("input", "output", "error"))
    result = run(container, command) if command else None
    echoes_stdin = command is not None and result is None
    while data := await reader.read(_CHUNK):
        for event in session.receive(data):
            match event:
                case spdy.Opened(stream, headers, _):
                    streams[headers.get("streamtype", "")] = stream
                    writer.write(session.reply_frame(stream))
                case spdy.Data(stream, payload, fin) if echoes_stdin and stream == streams.get("stdin"):
                    if payload and "stdout" in streams:
                        writer.write(session.data_frame(streams["stdout"], payload))
                    if fin:
                        result = Result()
                case spdy.Pinged(reply):
                    writer.write(reply)
        if echoes_stdin and "input" not in query:
            result = Result()
        if result is not None and len(streams) >= expected_streams:
            _send_result_and_close_streams(session, writer, streams, result)
            await writer.drain()
            return
        await writer.drain()


def _send_result_and_close_streams(
    session: spdy.Session, writer: Writer, streams: Mapping[str, int], result: Result
) -> None:
    if result.output and "stdout" in streams:
        writer.write(session.data_frame(streams["stdout"], result.output.encode()))
    status: dict[str, object] = {"metadata": {}, "status": "Success"}
    if result.code:
        status |= {
            "status": "Failure",
            "reason": "NonZeroExitCode",
            "message": result.error
            or f"command terminated with non-zero exit code: exit status {result.code}",
            "details": {"causes": [{"reason": "ExitCode", "message": str(result.code)}]},
        }
        if result.error and "stderr" in streams:
            writer.write(session.data_frame(streams["stderr"], result.error.encode() + b"\n"))
    writer.write(session.data_frame(streams["error"], json.dumps(status).encode(), fin=True))
    for name in ("stdout", "stderr"):
        if name in streams:
            writer.write(session.data_frame(streams[name], b"", fin=True))
