"""Entry point of volume-store. systemd starts it for a connection, and it exits when it is idle."""

import datetime
import logging
import os
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from control_plane import GIT_VERSION
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.component_base import logs
from control_plane.component_base.flags import Flag, FlagSet
from control_plane.lib import backup_target
from control_plane.lib.volume_copies import messages, requests, restic
from control_plane.services.volume_store import (
    access,
    handler,
    handover,
    proof,
    repositories,
    server,
    storage,
)

log = logging.getLogger(__name__)

FLAG_SET = FlagSet(
    "volume-store",
    (
        Flag("config", "string", "/etc/kubernetes/volume-store.json", "path to the configuration"),
        Flag("request", "bool", False, "answer one request of the installer on standard input, and exit"),
        Flag("prove", "bool", False, "read a share of each volume's copies back, and exit"),
        Flag("proof-days", "int", 7, "the number of daily proofs that read all data"),
    ),
)
_SYSTEMD_SOCKET: Final = 3
_IDLE_SECONDS: Final = 30.0
_SWEEP_SECONDS: Final = 3600.0


class Configuration(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``address`` is where this service listens. See ``storage.create`` and ``repositories.Settings``."""

    address: str
    target: str
    store: dict[str, Any] = {}
    keep: int
    schedule: str
    restic: str = "restic"
    kubeconfig: str = "/etc/kubernetes/admin.conf"
    pki: str = "/etc/kubernetes/pki"


def open_repositories(
    config: Configuration, now: Callable[[], datetime.datetime] = lambda: datetime.datetime.now(datetime.UTC)
) -> repositories.Repositories:
    def connect(volume: str, password: str) -> restic.Connection:
        return restic.Connection(
            url=f"https://{config.address}/{volume}/",
            password=password,
            ca=Path(config.pki, "ca.crt").read_bytes(),
            identity=load_kubeconfig(config.kubeconfig).identity_pem(),
        )

    settings = repositories.Settings(
        keys=Path(config.pki, "volume-backup.keys"),
        sealed_key=Path(config.pki, "volume-backup.vault"),
        keep=config.keep,
        schedule=config.schedule,
        restic=config.restic,
    )
    return repositories.Repositories(storage.create(config.target, config.store), settings, connect, now)


def _sweep(cluster: access.Cluster, repos: repositories.Repositories) -> None:
    """Runs until the process exits. The next one finishes a deletion that this interrupts."""
    while True:
        try:
            repos.delete_abandoned(cluster.volume_names)
        except (messages.VolumeError, *access.FAILURES, *backup_target.FAILURES) as error:
            log.warning("cannot delete the data of failed backups: %s", error)
        time.sleep(_SWEEP_SECONDS)


def serve(config: Configuration, listener: socket.socket) -> None:
    cluster, repos = access.Cluster(config.kubeconfig), open_repositories(config)
    threading.Thread(target=_sweep, args=(cluster, repos), daemon=True).start()

    def backend() -> handler.Backend:
        leaf, end, _ = load_kubeconfig(config.kubeconfig).identity_pem().decode().partition(ssl.PEM_FOOTER)
        return handler.Backend(cluster, repos, ssl.PEM_cert_to_DER_cert(leaf + end))

    # The API server's certificate already names this machine, and is renewed and rotated.
    files = [os.path.join(config.pki, name) for name in ("apiserver.crt", "apiserver.key", "ca.crt")]
    server.Server(lambda: server.tls_context(*files), backend).serve_until_idle(listener, _IDLE_SECONDS)


def _prove(config: Configuration, days: int) -> bool:
    """Returns whether every proof has run and passed."""
    cluster, repos, has_passed = access.Cluster(config.kubeconfig), open_repositories(config), True
    for volume, result in proof.prove_all(repos, config.address, days, datetime.datetime.now(datetime.UTC)):
        has_passed &= result is not None and not result.failure
        if result:
            try:
                cluster.record_proof(volume, result, repos.copies(volume))
            except access.FAILURES as error:
                log.warning("cannot record the proof of %s in the cluster: %s", volume, error)
    return has_passed


def _answer(config: Configuration, request: messages.StoreRequest) -> messages.Reply:
    repos = open_repositories(config)
    try:
        if isinstance(request, messages.ListCopies):
            return repos.catalog(request.newest_of)
        if isinstance(request, messages.TakeOverCopies):
            return messages.Reply(volumes=repos.take_over())
        if not isinstance(request, messages.DeleteCopies):
            return handover.Handover(repos, request.volume).answer(request)
        repos.delete(request.volume)
    except backup_target.FAILURES as error:
        raise messages.VolumeError(f"the backup target: {error}") from error
    return messages.Reply()


def main() -> None:
    values = FLAG_SET.parse_or_exit(sys.argv[1:], GIT_VERSION)
    logs.start(values)
    try:
        config = msgspec.json.decode(Path(values.get_string("config")).read_bytes(), type=Configuration)
        if values.get_bool("request"):
            requests.answer(messages.StoreRequest, lambda request: _answer(config, request))
            return
        if values.get_bool("prove"):
            sys.exit(0 if _prove(config, max(1, values.get_int("proof-days"))) else 1)
        if "LISTEN_FDS" not in os.environ:
            sys.exit("Error: volume-store is started by kubeforge-volume-store.socket")
        with socket.socket(fileno=_SYSTEMD_SOCKET) as listener:
            listener.set_inheritable(False)
            serve(config, listener)
    except (*backup_target.FAILURES, ConfigError, msgspec.DecodeError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
