"""Records how far an adoption has come, so that it can be resumed or undone after an interruption."""

from typing import Any, Literal

import msgspec

from kubeforge.state import journal
from kubeforge.state import local as states

type Direction = Literal["adopt", "undo", "finish"]


class Record(msgspec.Struct, kw_only=True):
    """The progress of an adoption.

    `started` and `done` hold steps as "phase machine". A step is recorded before it is started.

    `touched` is set before the first change to a machine. `proxy` has the fields of the kube-proxy DaemonSet
    as they were. `etcd_directories` has the machines where /var/lib/etcd is our link to etcd's data.
    """

    direction: Direction = "adopt"
    touched: bool = False
    started: list[str] = []
    done: list[str] = []
    proxy: dict[str, Any] = {}
    etcd_directories: dict[str, str] = {}


def read(state: states.ClusterState) -> Record | None:
    """Return the record of an open adoption, if there is one."""
    return journal.read_record(state.adoption_file, Record)


def write(state: states.ClusterState, record: Record) -> None:
    journal.write_record(state.adoption_file, record)
