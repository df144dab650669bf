"""The commands that are timed, in the order in which they run on one cluster, and those that are not."""

import copy
from collections.abc import Callable
from typing import NamedTuple

lazy from tests.interruptions import backups
lazy from tests.interruptions.sites import Site


class Row(NamedTuple):
    """A command with its `arguments`. The rows that it `needs` run first, and then its `preparation`."""

    command: str
    arguments: str = ""
    needs: tuple[str, ...] = ()
    preparation: Callable[[Site], object] = lambda site: None
    exit_codes: tuple[int, ...] = (0,)


def _change_chart_value(site: Site) -> None:
    settings = copy.deepcopy(site.operation.settings)
    settings["addons"][0]["chart"]["values"]["color"] += "r"
    site.operation = site.operation._replace(settings=settings)


def _change_kubelet_flag(site: Site) -> None:
    settings = site.operation.settings | {"component_flags": {"kubelet": {"v": "3"}}}
    site.operation = site.operation._replace(settings=settings)


def _leave_out_w1(site: Site) -> None:
    site.operation = site.operation._replace(workers=site.operation.workers[1:])


def _run_backup_timer(site: Site) -> None:
    backups.run_timer(site.machines["cp1"])


_BACKUP, _PLAN = "{directory}/backup.tar", "{directory}/saved.plan"
ROWS = {
    "status": Row("status"),
    "status-json": Row("status", "-o json"),
    "doctor": Row("doctor"),
    "plan": Row("plan"),
    "up": Row("up", "--yes"),
    "dashboard": Row("dashboard", "--no-browser"),
    "logs": Row("logs"),
    "graph": Row("graph", "-o {directory}/graph.svg"),
    "support-bundle": Row("support-bundle", "{directory}/support.tar.gz"),
    "kubeconfig": Row("kubeconfig"),
    "kubeconfig-list": Row("kubeconfig", "--list"),
    "state-path": Row("state path"),
    "state-push": Row("state push"),
    "state-pull": Row("state pull"),
    "images-required": Row("images required"),
    "plan-chart-value": Row("plan", preparation=_change_chart_value, exit_codes=(2,)),
    "plan-out": Row("plan", f"--out {_PLAN}", preparation=_change_chart_value, exit_codes=(2,)),
    "up-plan": Row("up", f"--plan {_PLAN}", ("plan-out",)),
    "up-chart-value": Row("up", "--yes", preparation=_change_chart_value),
    "backup": Row("backup", _BACKUP),
    "backup-verify": Row("backup", f"--verify {_BACKUP}", ("backup",)),
    "backup-list": Row("backup", "--list", preparation=_run_backup_timer),
    "restore-namespace": Row("restore", f"{_BACKUP} --namespace addon-1 --into copy --yes", ("backup",)),
    "volumes-backup": Row("volumes backup"),
    "volumes-list": Row("volumes list"),
    "volumes-copies": Row("volumes copies", needs=("volumes-backup",)),
    "status-with-copies": Row("status", needs=("volumes-backup",)),
    "volumes-restore": Row("volumes restore", "shop/rows --yes", ("volumes-backup",)),
    "volumes-move": Row("volumes move", "shop/rows --to w3 --yes"),
    "volumes-resume": Row("volumes resume"),
    "volumes-take-over": Row("volumes take-over", "--yes"),
    "volumes-forget": Row("volumes forget", "shop/rows --yes", ("volumes-backup",)),
    "restore": Row("restore", f"{_BACKUP} --yes", ("backup",)),
    "reboot": Row("reboot", "w1 --yes"),
    "rotate-encryption": Row("rotate", "encryption --yes"),
    "up-kubelet-flag": Row("up", "--yes", preparation=_change_kubelet_flag),
    "remove": Row("remove", "w1 --yes", preparation=_leave_out_w1),
    "down": Row("down", "--yes"),
}

_NO_CLUSTER = "it reads no cluster"
_NO_RUNTIME = "the stand-in machines have no container runtime"
NOT_TIMED = {
    **dict.fromkeys(("init", "air-gap save", "air-gap check", "schema", "version"), _NO_CLUSTER),
    **dict.fromkeys(("images list", "images push", "images forget", "images save"), _NO_RUNTIME),
    **dict.fromkeys(("stop", "start"), "the stand-in machines cannot be powered off"),
    "kubeconfig --user": "the simulated API server accepts no users' tokens",
    "adopt": "it needs a cluster of kubeadm",
    "recover-etcd": "the simulated cluster has SQLite",
    "rollback": "it needs a previous release on every machine",
    "watch": "it does not end; each iteration runs parts of `status` and `up`",
    "ssh": "it hands over to the program ssh",
    "dev": "see dev.py",
}
