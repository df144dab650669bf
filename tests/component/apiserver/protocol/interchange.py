"""Helpers for running API servers on real etcd."""

from control_plane.apiserver.storage.etcd import EtcdBackend
from tests.component.conftest import Etcd


def etcd_flags(etcd: Etcd) -> dict[str, str | None]:
    """Flags that make an API server use this etcd instead of the embedded datastore."""
    return {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }


async def compact_etcd(etcd: Etcd) -> None:
    """Compacts all revisions except the latest."""
    pki = etcd.pki
    store = EtcdBackend(etcd.endpoints, cafile=pki.cafile, certfile=pki.certfile, keyfile=pki.keyfile)
    await store.start()
    try:
        await store.compact(await store.revision())
    finally:
        await store.close()
