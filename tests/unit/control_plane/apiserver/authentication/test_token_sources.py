"""Token caches, audiences and static token files."""

import asyncio
import contextlib
from pathlib import Path

import pytest

from control_plane.api import errors
from control_plane.apiserver.authentication import audiences, interface, token_cache, token_file, union
from control_plane.apiserver.request import UserInfo

JANE = UserInfo("jane")


class Source:
    """Accepts ``good``, fails on ``broken``, and waits for ``gate`` if it is set."""

    def __init__(self) -> None:
        self.call_count = 0
        self.gate: asyncio.Event | None = None

    async def authenticate_token(
        self, token: str, requested_audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        self.call_count += 1
        if self.gate is not None:
            await self.gate.wait()
        if token == "broken":
            raise errors.unauthorized("no")
        return interface.TokenResult(JANE, requested_audiences) if token == "good" else None


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


async def test_token_cache_keeps_results_for_ttl_but_not_errors() -> None:
    source, clock = Source(), Clock()
    cache = token_cache.TokenCache(source, success_ttl=10, failure_ttl=2, clock=clock)

    async def count_source_calls(token: str, *requested_audiences: str) -> int:
        before = source.call_count
        with contextlib.suppress(errors.StatusError):
            await cache.authenticate_token(token, requested_audiences)
        return source.call_count - before

    assert [
        await count_source_calls("good"),
        await count_source_calls("good"),
        await count_source_calls("good", "a"),
    ] == [1, 0, 1]
    assert [await count_source_calls("bad"), await count_source_calls("bad")] == [1, 0]
    assert [await count_source_calls("broken"), await count_source_calls("broken")] == [1, 1]
    clock.now = 3
    assert [await count_source_calls("good"), await count_source_calls("bad")] == [0, 1]
    clock.now = 11
    assert await count_source_calls("good") == 1


async def test_concurrent_token_lookups_share_one_call_despite_cancellation() -> None:
    source = Source()
    source.gate = asyncio.Event()
    cache = token_cache.TokenCache(source, success_ttl=10, failure_ttl=0)
    first, *waiters = [asyncio.create_task(cache.authenticate_token("good", ())) for _ in range(5)]
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.gather(first, return_exceptions=True)
    source.gate.set()
    results = await asyncio.gather(*waiters)
    assert source.call_count == 1
    assert all(result is not None and result.user is JANE for result in results)


async def test_tokens_without_audiences_are_for_the_api_server_only() -> None:
    wrapped = audiences.AudienceAgnostic(Source(), ("api", "issuer"))
    result = await wrapped.authenticate_token("good", ("issuer", "else"))
    assert result is not None and result.audiences == ("issuer",)
    assert await wrapped.authenticate_token("good", ("else",)) is None


@pytest.mark.parametrize(
    ("text", "users"),
    [
        pytest.param("t,jane,1\n", {"t": ("jane", "1", ())}, id="without groups"),
        pytest.param('t,jane,1,"a,b"\n', {"t": ("jane", "1", ("a", "b"))}, id="groups"),
        pytest.param("# comment\n\nt, jane, 1\n", {"t": ("jane", "1", ())}, id="comments and spaces"),
        pytest.param(",jane,1\nt,joe,2\n", {"t": ("joe", "2", ())}, id="empty token"),
    ],
)
async def test_static_token_file_is_parsed_into_users(
    tmp_path: Path, text: str, users: dict[str, tuple[str, str, tuple[str, ...]]]
) -> None:
    path = tmp_path / "tokens.csv"
    path.write_text(text)
    source = token_file.load(str(path))
    for token, (name, uid, groups) in users.items():
        result = await source.authenticate_token(token, ())
        assert result is not None
        assert (result.user.name, result.user.uid, result.user.groups) == (name, uid, groups)
    assert await source.authenticate_token("", ()) is None


PREFIX = "base64url.bearer.authorization.k8s.io."


@pytest.mark.parametrize(
    ("headers", "token"),
    [
        pytest.param(
            {"upgrade": "websocket", "sec-websocket-protocol": f"{PREFIX}Z29vZA, v4"}, "good", id="token"
        ),
        pytest.param({"sec-websocket-protocol": f"{PREFIX}Z29vZA, v4"}, "", id="no upgrade"),
        pytest.param({"upgrade": "websocket", "sec-websocket-protocol": "v4"}, "", id="no token"),
        pytest.param(
            {"upgrade": "websocket", "sec-websocket-protocol": f"{PREFIX}Z29vZA"}, None, id="nothing to speak"
        ),
        pytest.param(
            {"upgrade": "websocket", "sec-websocket-protocol": f"{PREFIX}YQ,{PREFIX}Yg,v4"}, None, id="two"
        ),
        pytest.param({"upgrade": "websocket", "sec-websocket-protocol": f"{PREFIX}!,v4"}, None, id="garbage"),
    ],
)
def test_bearer_token_is_read_from_websocket_subprotocol(headers: dict[str, str], token: str | None) -> None:
    if token is None:
        with pytest.raises(errors.StatusError):
            union.websocket_token(headers)
    else:
        assert union.websocket_token(headers) == token
