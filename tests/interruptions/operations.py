"""The commands that are interrupted."""

import shutil
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.interruptions import invariants, machines, volumes

if TYPE_CHECKING:
    from tests.interruptions.sites import Site

RELEASE = "1.0.0+aaaaaaaa"
MIGRATE = "up --allow-pod-restarts"
SETTINGS = {
    "name": "test",
    "datastore": "sqlite",
    "pod_cidr": "10.128.0.0/16",
    "service_cidr": "10.96.0.0/16",
    "metrics_server": False,
    "monitoring": {"enabled": True},
    "encryption_at_rest": "secretbox",
    "deny_external_ips": False,  # A workload has one.
}


class Operation(NamedTuple):
    """A command, and the `settings` that differ from those of the installed cluster.

    `preparation` has what happens before: commands, names of functions in `workloads`, and functions of the
    site. An operation that does not `succeed` has to stop with an error every time. One that was killed after
    it had done everything may stop with `repeated_error`. If it `has_volumes`, it starts where
    `WITH_VOLUMES` ends. From its `last_write` on it is finished, and a rerun would rightly start it again.
    """

    command: str = "up"
    settings: dict[str, Any] = {}
    release: str = RELEASE
    workers: tuple[str, ...] = ("w1", "w2")
    taints: dict[str, list[str]] = {}
    preparation: tuple[str | Callable[[Site], object], ...] = ()
    may_change: tuple[str, ...] = ()
    succeeds: bool = True
    repeated_error: str = ""
    has_volumes: bool = False
    last_write: str = ""


WITH_VOLUMES = Operation(
    settings={"backup": {"schedule": "30 3 * * *", "volumes": True}},
    preparation=(
        lambda site: volumes.create_key(site.state),
        "up --yes",
        lambda site: volumes.write_files(site.machines["w2"], "the first rows"),
        "deploy_ledger",
        lambda site: site.settle(),
    ),
)
"""Turns volume backups on, and runs a pod with two volumes on w2."""


def _with_volumes(command: str, *preparation: str | Callable[[Site], object], **fields: Any) -> Operation:
    fields |= {"may_change": (invariants.LOCAL_VOLUMES,), "has_volumes": True}
    return Operation(command, WITH_VOLUMES.settings, preparation=preparation, **fields)


def _write_later_rows(site: Site) -> None:
    volumes.write_files(site.machines["w2"], "later rows")


def _delete_namespace(site: Site) -> None:
    """Its objects go only when the clock advances, which is after the invariants' pause."""
    site.cluster.act("delete_legacy")
    for _ in range(3):
        site.settle()
    site.cluster.forget_violations()


def _replace_disk(site: Site) -> None:
    shutil.rmtree(site.machines["w2"].path(volumes.DIRECTORY))


def _inherit_copies(site: Site) -> None:
    volumes.give_copies_to_another_cluster(site.machines["cp1"])
    (site.directory / "passphrase").write_text(volumes.PASSPHRASE)


MOVE = "volumes move shop/rows --to w1 --yes"

OPERATIONS = {
    "settings": Operation(settings={"component_flags": {"kubelet": {"v": "3"}}}),
    "bad-setting": Operation(
        settings={
            "component_flags": {"kube-proxy": {"nodeport-addresses": machines.BAD_NODE_PORT_ADDRESSES}}
        },
        succeeds=False,
    ),
    "feature-removal": Operation(settings={"monitoring": {"enabled": False}}),
    "api-address": Operation(settings={"api": {"host": "api.example.org"}}),
    "service-cidr": Operation(
        MIGRATE, {"service_cidr": "10.97.0.0/16"}, may_change=(invariants.CLUSTER_IPS,)
    ),
    "pod-cidr": Operation(MIGRATE, {"pod_cidr": "10.129.0.0/16"}),
    "cni-plugin": Operation(
        MIGRATE,
        {"network": {"plugin": "flannel"}, "addons": [{"name": "flannel", "manifests": ["flannel.yml"]}]},
    ),
    "rejected-pods": Operation(
        MIGRATE, {"pod_cidr": "10.129.0.0/16"}, preparation=("reject_replacements",), succeeds=False
    ),
    "upgrade": Operation(release="1.1.0+bbbbbbbb"),
    "remove": Operation("remove w2 --yes", workers=("w1",)),
    "last-workers": Operation("up --yes", workers=(), preparation=("stop_database",)),
    "taint": Operation(taints={"w2": ["dedicated=batch:NoExecute"]}),
    "restore": Operation(
        "restore {directory}/backup.tar --yes",
        preparation=("backup {directory}/backup.tar", "damage_settings", "change_workloads"),
    ),
    "restore-namespace": Operation(
        "restore {directory}/backup.tar --namespace legacy --yes",
        preparation=("backup {directory}/backup.tar", _delete_namespace),
    ),
    "restore-object": Operation(
        "restore {directory}/backup.tar --namespace shop configmap/settings --replace --yes",
        preparation=("backup {directory}/backup.tar", "damage_settings"),
    ),
    "restore-namespace-into": _with_volumes(
        "restore {directory}/backup.tar --namespace shop statefulset/ledger --into copy --yes",
        "backup {directory}/backup.tar --volumes",
    ),
    "volume-move": _with_volumes(MOVE),
    "volume-restore": _with_volumes("volumes restore shop/rows --yes", "volumes backup", _write_later_rows),
    "volume-restore-into": _with_volumes(
        "volumes restore shop/rows --into old --to w1 --yes",
        "volumes backup",
        repeated_error="already exists",
    ),
    "volume-restore-node": _with_volumes("volumes restore --node w2 --yes", "volumes backup", _replace_disk),
    "volume-resume": _with_volumes(
        "volumes resume", lambda site: site.kill_after(MOVE, "w1 volume activate rows")
    ),
    "volume-undo": _with_volumes("volumes resume", lambda site: site.kill_after(MOVE, "w2 volume hold log")),
    "volume-forget": _with_volumes(
        "volumes forget shop/rows shop/log --yes", "volumes backup", repeated_error="has no copies"
    ),
    "volume-take-over": _with_volumes("volumes take-over --yes", "volumes backup", _inherit_copies),
    "remove-move-volumes": _with_volumes("remove w2 --move-volumes --yes", workers=("w1",)),
    "reboot": Operation("reboot --yes", last_write="state delete files/_journal/reboot.json"),
    "packages": Operation(
        "up --packages=security",
        preparation=(lambda site: site.machines["w2"].write("run/reboot-required", ""),),
    ),
    "rotate-ca": Operation("rotate ca"),
    "rotate-encryption": Operation("rotate encryption --yes"),
    "rotate-service-accounts": Operation("rotate service-accounts"),
}
