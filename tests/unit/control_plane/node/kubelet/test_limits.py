"""What a pod or its author supplies costs the kubelet a bounded amount of work.

The inputs for patterns took minutes or more before; a test that ends has passed.
"""

import asyncio
import contextlib
import random
import re
from typing import Any

import pytest

from control_plane.apiserver.registry.validation import volume_sources
from control_plane.lib.clock import FakeClock
from control_plane.lib.grpc import frames
from control_plane.node.kubelet import downward_api, environment, variable_expansion
from control_plane.node.kubelet.certificates import pem
from control_plane.node.kubelet.runtime import image_pulls, probe_and_hook_actions, registry_credentials

FACTS = downward_api.DownwardApiValues(node_name="n", host_ips=(), pod_ips=(), allocatable={})


def texts(pieces: list[str], most: int) -> list[str]:
    rng = random.Random(1)
    return ["".join(rng.choices(pieces, k=rng.randint(0, most))) for _ in range(5000)]


def test_registry_pattern_of_a_pull_secret_does_not_backtrack() -> None:
    assert not registry_credentials.pattern_matches_image("*a" * 30 + "*b.io", "a" * 60 + ".io/image")
    for pattern, host in zip(texts(list("ab*."), 5), reversed(texts(list("ab."), 4)), strict=True):
        expected = re.fullmatch("[^.]*".join(map(re.escape, pattern.split("*"))), host)
        assert registry_credentials.pattern_matches_image(pattern, f"{host}/image") == bool(expected), (
            pattern,
            host,
        )


def test_iscsi_name_is_checked_in_linear_time_with_upstreams_result() -> None:
    assert not volume_sources._is_iqn("iqn.2001-04.a" * 100_000)
    assert not volume_sources._is_iqn("iqn.2001-04.a:" * 100_000 + ",")
    upstream = re.compile(r"iqn\.\d{4}-\d{2}\.([A-Za-z0-9\-.]+)(:[^,;*&$|\s]+)\Z", re.ASCII)
    for text in texts(["iqn.2001-04.", "iqn.2001-04.", "a", ":", ":", "_", ",", "\n"], 7):
        assert volume_sources._is_iqn(text) == bool(upstream.search(text)), text


def test_unclosed_pem_blocks_and_variable_refs_parse_in_linear_time() -> None:
    assert pem.decode_blocks("-----BEGIN A-----\n" * 100_000 + "QQ==\n-----END A-----") == [b"A"]
    assert variable_expansion.expand("$(" * 3_000_000, {}) == "$(" * 3_000_000


def test_overlong_image_reference_is_invalid() -> None:
    with pytest.raises(image_pulls.ImageError, match="invalid reference format"):
        image_pulls.with_default_tag("a/" * 100_000 + "a")


def test_variable_expansion_size_is_bounded() -> None:
    doubling = [{"name": "A", "value": "x"}, *[{"name": "A", "value": "$(A)$(A)"}] * 25]
    unused: Any = None
    with pytest.raises(variable_expansion.TooLarge):
        environment.build_environment(
            {"metadata": {}, "spec": {}}, {"env": doubling}, FACTS, (), unused, unused
        )
    for arguments in (["$(A)"] * 100, ["$(A)" * 100]):
        with pytest.raises(variable_expansion.TooLarge):
            variable_expansion.expand_all(arguments, {"A": "x" * 100_000})


@pytest.mark.parametrize(
    "piece",
    [
        frames.encode_frame(frames.DATA, 0, 1, b"\0\x7f" * 4096),
        frames.encode_frame(frames.PING, frames.ACK, 0, bytes(8)) * 512,
    ],
    ids=["message", "pings"],
)
async def test_grpc_probe_gives_up_on_an_endless_reply(piece: bytes) -> None:
    done = asyncio.Event()

    async def send_endless_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await reader.readuntil(b"Health/Check")
            writer.write(piece * 100)
            await reader.read()
        writer.transport.abort()
        done.set()

    unused: Any = None
    async with await asyncio.start_server(send_endless_response, "127.0.0.1", 0) as server:
        action = {"port": server.sockets[0].getsockname()[1]}
        with pytest.raises(probe_and_hook_actions.ActionFailed, match="larger than 65536 bytes"):
            await probe_and_hook_actions.ActionRunner(unused, FakeClock()).grpc_check(action, "127.0.0.1", 20)
        await done.wait()
