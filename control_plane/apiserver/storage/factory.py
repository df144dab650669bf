"""Creates the storage backend and the store from the flags.

Backends are imported on demand, because each has its own dependencies.
"""

from collections.abc import Sequence

from control_plane.api import protobuf
from control_plane.apiserver.storage.interface import Backend, Store, Transformer
from control_plane.apiserver.storage.store import CachedStore
from control_plane.lib import clock as clocks
lazy from control_plane.apiserver.storage import etcd, sqlite
lazy from control_plane.apiserver.storage.encryption import transformer
lazy from control_plane.apiserver.storage.encryption.transformer import EncryptionTransformer


def create_backend(
    etcd_servers: Sequence[str] = (),
    cafile: str = "",
    certfile: str = "",
    keyfile: str = "",
    datastore_url: str = "",
    *,
    clock: clocks.Clock | None = None,
    lease_reuse_seconds: float = 60.0,
) -> Backend:
    """Creates the SQLite backend for ``--datastore``, or the etcd backend for ``--etcd-servers``.

    Raises:
        ValueError: neither or both are given, or one is malformed. OSError: a file cannot be read.
    """
    if datastore_url and etcd_servers:
        raise ValueError("--datastore and --etcd-servers cannot be used together")
    if datastore_url:
        return sqlite.open_backend(datastore_url, clock=clock)
    if not etcd_servers:
        raise ValueError("--etcd-servers must be specified")
    return etcd.EtcdBackend(
        etcd_servers,
        cafile=cafile,
        certfile=certfile,
        keyfile=keyfile,
        lease_reuse_seconds=lease_reuse_seconds,
    )


def create_transformer(path: str, *, reload: bool) -> EncryptionTransformer | None:
    """Creates the transformer for ``--encryption-provider-config``, or returns None if it is unset.

    Raises:
        ValueError: only the reload is asked for. UsageError: the file cannot be read or is invalid.
    """
    if not path:
        if reload:
            raise ValueError(
                "--encryption-provider-config-automatic-reload must be set with --encryption-provider-config"
            )
        return None
    return transformer.EncryptionTransformer(path, reload=reload)


def create_store(
    backend: Backend, *, transformer: Transformer | None = None, media_type: str = "application/json"
) -> Store:
    """Creates the store, with optional encryption and the given ``--storage-media-type``."""
    return CachedStore(backend, transformer=transformer, protobuf=media_type == protobuf.MEDIA_TYPE)
