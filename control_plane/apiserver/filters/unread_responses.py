"""Holds back the requests of a user who has not read earlier responses, before they take a seat."""

from control_plane.apiserver.filters.exchange import Exchange
from control_plane.lib.http.core.unsent_output import UNNAMED

_SERVICE_ACCOUNT = "system:serviceaccount:"
_SYSTEM_SERVICE_ACCOUNT = "system:serviceaccount:kube-system:"


def client_of(user: str) -> str:
    """Whose budget a user's responses count towards. A tenant can create any number of ServiceAccounts."""
    if user.startswith(_SERVICE_ACCOUNT) and not user.startswith(_SYSTEM_SERVICE_ACCOUNT):
        return user.rpartition(":")[0]
    return UNNAMED if user == "system:anonymous" else user


async def wait_for_reader(exchange: Exchange) -> None:
    connection = exchange.request.connection
    client = connection.client = client_of(exchange.authenticated_user.name)
    output = connection.server.unsent_output
    if output.is_full(client):
        await output.wait(client)
