"""A LimitRange or ResourceQuota applies even if another API server has only just stored it."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from tests.unit.control_plane.apiserver.admission.chain_server import Server, pod

LIMIT_RANGE = {"limits": [{"type": "Pod", "max": {"cpu": "1"}}]}


@pytest.mark.parametrize(
    ("resource", "spec", "message"),
    [("limitranges", LIMIT_RANGE, "maximum cpu usage"), ("resourcequotas", {"hard": {"pods": "0"}}, "quota")],
)
async def test_empty_cache_is_confirmed_every_30_seconds(
    server: Server, resource: str, spec: Object, message: str
) -> None:
    await server.send("CREATE", "pods", pod())
    server.store.unseen_writes.append(
        (resource, {"metadata": {"name": "a", "namespace": "shop"}, "spec": spec})
    )
    await server.clock.advance(29)
    await server.send("CREATE", "pods", pod())
    await server.clock.advance(2)
    with pytest.raises(StatusError, match=message):
        await server.send("CREATE", "pods", pod())
