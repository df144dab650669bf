"""Treats tokens without an audience as valid for the API server only.

Source: k8s.io/apiserver/pkg/authentication/authenticator/{audagnostic,audiences}.go.
"""

import msgspec

from control_plane.apiserver.authentication import interface


class AudienceAgnostic:
    """Calls ``inner`` only if a requested audience is one of the API server's."""

    def __init__(self, inner: interface.TokenAuthenticator, api_audiences: tuple[str, ...]) -> None:
        self._inner_authenticator = inner
        self._api_audiences = api_audiences

    async def authenticate_token(
        self, token: str, audiences: tuple[str, ...]
    ) -> interface.TokenResult | None:
        matching_audiences = intersect_audiences(self._api_audiences, audiences)
        if audiences and not matching_audiences:
            return None
        result = await self._inner_authenticator.authenticate_token(token, audiences)
        return None if result is None else msgspec.structs.replace(result, audiences=matching_audiences)


def intersect_audiences(left: tuple[str, ...], right: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(audience for audience in left if audience in right)
