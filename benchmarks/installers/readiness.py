"""Observes when a new cluster starts to work, in the same way for every installer."""

import asyncio
import contextlib
from pathlib import Path

from control_plane.api import errors, resources
from control_plane.client import config, rest
from kubeforge.health import verify
from tests.e2e.machines import Servers

POLL_SECONDS = 0.2
_DNS_CLIENT = r"""
import socket, sys, time
query = b"\0\1\1\0\0\1\0\0\0\0\0\0\x0akubernetes\7default\3svc\7cluster\5local\0\0\1\0\1"
for _ in range(250):
    # Each query has a new port, because conntrack remembers where the last one went.
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(0.2)
        try:
            client.sendto(query, (sys.argv[1], 53))
            if client.recv(512)[7]:  # the number of records
                sys.exit()
        except TimeoutError:
            continue
        except OSError:
            pass
    time.sleep(0.2)
sys.exit("cluster DNS does not respond")
"""


async def connect(kubeconfig: Path) -> rest.Client:
    """Return a client, once the installer has written the kubeconfig."""
    while not await asyncio.to_thread(kubeconfig.exists):  # noqa: ASYNC110  (another process writes it)
        await asyncio.sleep(POLL_SECONDS)
    return rest.Client(config.load_kubeconfig(str(kubeconfig)), user_agent="benchmark")


async def wait_for_ready_nodes(api: rest.Client, count: int) -> None:
    while True:
        with contextlib.suppress(rest.Unavailable, errors.StatusError):
            if sum(node.ready for node in await verify.list_nodes(api)) == count:
                return
        await asyncio.sleep(POLL_SECONDS)


async def wait_for_dns(api: rest.Client, servers: Servers) -> None:
    """Wait until the last machine resolves a name through the Service, which also takes kube-proxy."""
    selector = "metadata.name=kube-dns"
    while True:
        if services := (await api.list(resources.SERVICES, "kube-system", field_selector=selector)).items:
            break
        await asyncio.sleep(POLL_SECONDS)
    script = f"python3 -S - {services[0]['spec']['clusterIP']} <<'END'{_DNS_CLIENT}END"
    await asyncio.to_thread(servers.shell, list(servers.addresses)[-1], script)
