"""Renewing the ServiceAccount tokens of pods."""

from datetime import timedelta
from typing import Any

import pytest

from control_plane.api import errors, meta
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import tokens

POD: Any = {"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": {}}


class Issuer:
    """Issues numbered tokens for an hour, unless it ``fails``."""

    def __init__(self, clock: FakeClock) -> None:
        self.clock, self.count, self.fails = clock, 0, False

    async def create(self, *_: object, **__: object) -> Any:
        if self.fails:
            raise errors.bad_request("the webhook says no")
        self.count += 1
        expiration = meta.format_time(self.clock.now() + timedelta(hours=1))
        return {"status": {"token": f"secret-{self.count}", "expirationTimestamp": expiration}}


async def test_failed_token_renewal_is_logged_while_the_old_token_is_still_valid(caplog):
    clock = FakeClock()
    issuer = Issuer(clock)
    manager = tokens.TokenManager(issuer, clock)
    await manager.token(POD, {"path": "token"})
    issuer.fails = True
    await clock.advance(50 * 60)
    assert (await manager.token(POD, {"path": "token"})).value == "secret-1"
    assert "p_d(u)" in caplog.text
    assert "the webhook says no" in caplog.text
    assert "secret-1" not in caplog.text
    await clock.advance(11 * 60)
    with pytest.raises(errors.StatusError):
        await manager.token(POD, {"path": "token"})
    issuer.fails = False
    assert (await manager.token(POD, {"path": "token"})).value == "secret-2"
