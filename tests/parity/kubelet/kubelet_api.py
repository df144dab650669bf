"""Sends a scenario's requests to the kubelet's API, and normalizes the responses."""

import httpx

from tests.parity.api_server import ADMIN, Pki
from tests.parity.kubelet.scenarios import NODE_IP

_USERS = {"": ADMIN, "visitor": ("visitor", ""), "anonymous": ("", "")}
#: Only the status of these is compared.
_VARIABLE_PAGES = ("/pods", "/runningpods", "/configz", "/metrics", "/healthz?")


async def send(pki: Pki, line: str) -> str:
    """Takes ``METHOD PATH``, optionally followed by ``as USER``. The method UPGRADE asks for a stream."""
    request, _, user = line.partition(" as ")
    method, path = request.split()
    headers = {}
    if method == "UPGRADE":
        method, headers = "POST", {"Connection": "Upgrade", "Upgrade": "SPDY/3.1"}
    context = pki.client_context(*_USERS[user])
    async with httpx.AsyncClient(verify=context, timeout=60, trust_env=False) as client:
        response = await client.request(method, f"https://{NODE_IP}:10250{path}", headers=headers)
    if response.is_success and path.startswith(_VARIABLE_PAGES):
        return str(response.status_code)
    return f"{response.status_code} {response.text if response.is_success else response.text.strip()}"
