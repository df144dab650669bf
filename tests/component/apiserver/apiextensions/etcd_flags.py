"""Flags that point an API server at a test's etcd."""

from tests.component.conftest import Etcd


def etcd_flags(etcd: Etcd) -> dict[str, str | None]:
    return {
        "datastore": None,
        "etcd_servers": ",".join(etcd.endpoints),
        "etcd_cafile": etcd.pki.cafile,
        "etcd_certfile": etcd.pki.certfile,
        "etcd_keyfile": etcd.pki.keyfile,
    }
