"""No sequence of commands without --allow-data-loss loses data, and what `status` calls backed up comes back.

It judges only files, exit codes and `status`, so it can be copied into another release. See README.md.
"""

import functools
import itertools
import json
import os
import random
import shutil

import pytest

from control_plane.api import meta, node_storage, resources
from control_plane.lib.volume_copies import records
from tests.interruptions import effects, hosting, operations, points, volumes, workloads
from tests.interruptions.sites import run_with_output

SEEDS = os.environ.get("LOST_DATA_SEEDS", "2 3 4 5 12").split()
STEPS = 10
_KILLS = 0.3
"""The share of the commands that get a point at which they are killed."""
_WORKERS = ("w1", "w2")
_BACKUPS = "var/backups"


class _Counting(points.Position):
    """Names a write by its number."""

    def __init__(self):
        self._numbers = itertools.count(1)

    def advance(self, write):
        return str(next(self._numbers))


async def label_nodes(api):
    """Do the part of node-storage on a new machine."""
    for node in map(meta.name_of, (await api.list(resources.NODES)).items):
        await api.patch(resources.NODES, node, {"metadata": {"labels": {node_storage.NODE_LABEL: node}}})


async def annotate_volumes(file, api):
    """Do the part of volume-store that names a volume's last copy in its PV."""
    copies = json.loads(file.read_text())
    for name in copies.keys() & set(map(meta.name_of, (await api.list(resources.PERSISTENT_VOLUMES)).items)):
        patch = {"metadata": {"annotations": {records.LAST_COPY: copies[name]}}}
        await api.patch(resources.PERSISTENT_VOLUMES, name, patch)


class Administrator:
    """Runs random commands, each of which may be refused or killed. Methods in `ACTIONS` are the steps."""

    def __init__(self, site, seed, annotations):
        self._annotations = annotations
        self.site, self.random, self.history = site, random.Random(seed), []
        self._backups, self._rows = [], itertools.count()

    def run(self, command, *, kills=_KILLS):
        kill = None
        if self.random.random() < kills:
            kill = effects.Interruptions(_Counting(), {str(self.random.randint(1, 30))}, "after")
        code = self.site.run(command, kill).code
        self.history.append(f"{command}: exit code {code}")
        if code < 0 and self.random.random() < 0.5:
            return self.run(command, kills=0)
        return code

    def _holder(self):
        """Return the ledger's node, or w2 in the middle of a switch."""
        pvs = (obj for obj in self.site.cluster.objects() if obj["kind"] == "PersistentVolume")
        return next(filter(None, map(records.node_of, pvs)), "w2")

    def _copies(self):
        return self.site.machines["cp1"].path(_BACKUPS).rglob("pvc-*/copies/*")

    def _worker(self):
        return self.random.choice([self._holder(), *_WORKERS])

    def _flag(self):
        return self.random.choice(["", "--allow-downtime", "--allow-downtime"])

    def _set(self, **fields):
        self.site.operation = self.site.operation._replace(**fields)

    # ---- steps

    def write(self):
        if self.run("volumes resume", kills=0) == 0:  # Until then, the pod may be held.
            volumes.write_files(self.site.machines[self._holder()], f"row {next(self._rows)}")

    def back_up(self, kills=_KILLS):
        path = self.site.directory / f"backup-{len(self.history)}.tar"
        if self.run(f"backup {path}", kills=kills) == 0:
            self._backups.append(path)
        self.run("volumes backup", kills=kills)
        copies = sorted(self._copies(), key=lambda path: path.stat().st_mtime)
        self._annotations.write_text(json.dumps({path.parents[1].name: path.read_text() for path in copies}))
        self.site.cluster.act("annotate_volumes")

    def rotate(self):
        if self.run("rotate encryption --yes") == 0:
            self.check_first_backup()

    def move(self):
        target = "w1" if self._holder() == "w2" else "w2"
        self.run(f"volumes move shop/rows --to {target} --yes")

    def remove(self):
        flags = self.random.choice(["--force", "--move-volumes", self._flag()])
        self.run(f"remove {self._worker()} --yes {flags}")
        self.converge()

    def drop_from_inventory(self):
        leaving = self._worker()
        self._set(workers=tuple(name for name in _WORKERS if name != leaving))
        self.run(f"up --yes {self._flag()}")
        self.converge()

    def watch_an_outage(self):
        (self.site.directory / "outage").write_text(name := self._worker())
        self.history.append(f"{name} is cut off")
        self.run("watch")
        self.site.machines[name].path("run/unreachable").unlink(missing_ok=True)
        self.converge()

    def replace_disk_of_backups(self):
        """The cluster's records stay, as they do when one control-plane machine of several is replaced."""
        self.history.append("cp1 loses its backups")
        shutil.rmtree(self.site.machines["cp1"].path(_BACKUPS), ignore_errors=True)

    def restore(self):
        if self._backups:
            self.run(f"restore {self.random.choice(self._backups)} --yes")
            self.converge()

    def restore_namespace(self):
        """Replacing the volumes' data has to keep their present files."""
        if self._backups:
            flags = self.random.choice(["--replace", "--replace --allow-downtime", "--keep-existing"])
            command = f"restore {self.random.choice(self._backups)} --namespace shop --yes"
            if self.run(f"{command} {flags}") != 0:
                self.run(f"{command} --keep-existing", kills=0)
            self.converge()

    def upgrade_and_roll_back(self):
        self._set(release="1.1.0+bbbbbbbb")
        self.run("up --yes", kills=0)
        self.move()
        self.run("rollback --yes")
        self._set(release=operations.RELEASE)
        self.converge()

    def converge(self):
        self._set(workers=_WORKERS)
        self.run("up --yes", kills=0)
        self.site.cluster.act("label_nodes")

    ACTIONS = (
        *(write, back_up, rotate, move, remove, drop_from_inventory, watch_an_outage),
        *(replace_disk_of_backups, restore, upgrade_and_roll_back, restore_namespace),
    )

    # ---- checks

    def stored(self):
        """Return the volumes' contents on any machine, and the copies of them in the target."""
        disks = (machine.path(volumes.DIRECTORY) for machine in self.site.machines.values())
        rows = {path.read_text() for disk in disks for path in disk.glob("*pvc-*/rows")}
        return rows | {f"the copy {path.name[:8]}" for path in self._copies()}

    def step(self, action):
        before = self.stored()
        action(self)
        lost = before - self.stored()
        if action is Administrator.replace_disk_of_backups:
            self.check_status()
        elif action is not Administrator.write:
            self.require(not lost, f"{action.__name__} has destroyed {sorted(lost)}")

    def check_status(self):
        """Restore what `status` calls backed up, which also shows that the keys are still there."""
        self.run("volumes resume", kills=0)
        output = run_with_output(self.site, "status -o json")[1]
        status = json.JSONDecoder().raw_decode(output, output.index("\n{\n") + 1)[0]
        for volume in status["volume_backups"]:
            if copy := volume["last_copy"]:
                code = self.run(f"volumes restore {volume['pvc']} --at {copy['id']} --yes", kills=0)
                self.require(code == 0, f"status names a copy of {volume['pvc']} that cannot be restored")
        # One that the administrator has saved is not in the target.
        if (file := (status["last_backup"] or {}).get("file", "")).startswith("cp1:"):
            self.require(self.run(f"restore {file} --yes", kills=0) == 0, f"{file} cannot be restored")

    def check_first_backup(self):
        self.run("volumes resume", kills=0)
        code = self.run(f"restore {self._backups[0]} --yes", kills=0)
        self.require(code == 0, "the first backup cannot be restored")

    def finish(self):
        self.converge()
        self.check_status()
        self.check_first_backup()
        keys = {str(meta.key_of(obj)) for obj in self.site.cluster.objects()}
        self.require(keys >= {"shop/password", *workloads.LEDGER_VOLUMES.values()}, "objects are lost")

    def require(self, is_met, problem):
        if not is_met:
            pytest.fail("\n".join([f"{problem}, after:", *self.history, self.site.output()]), pytrace=False)


@pytest.mark.parametrize(
    "seed",
    [
        "10",
        *(pytest.param(seed, marks=pytest.mark.tier3) for seed in SEEDS),
    ],
)
def test_no_sequence_of_commands_loses_data(harness, monkeypatch, tmp_path, seed):
    annotations = tmp_path / "annotations.json"
    monkeypatch.setattr(
        workloads, "annotate_volumes", functools.partial(annotate_volumes, annotations), False
    )
    monkeypatch.setattr(workloads, "label_nodes", label_nodes, raising=False)
    with harness.site(operations.OPERATIONS["volume-move"]) as site:
        if int(seed) % 3:  # Otherwise, the machines are the user's own.
            hosting.install(monkeypatch)
        administrator = Administrator(site, seed, annotations)
        actions = [
            action
            for action in Administrator.ACTIONS
            if int(seed) % 3 or action is not Administrator.watch_an_outage
        ]
        if int(seed) <= 10:  # These sequences find bugs of 0.7.0, which has no such command.
            actions.remove(Administrator.restore_namespace)
        administrator.converge()
        administrator.back_up(kills=0)
        for action in administrator.random.sample(actions * 2, STEPS):
            administrator.step(action)
        administrator.finish()


@pytest.mark.tier3
def test_restore_of_a_namespace_keeps_the_files_that_it_replaces(harness):
    with harness.site(operations.OPERATIONS["volume-move"]) as site:
        administrator, backup = Administrator(site, "1", None), site.directory / "backup.tar"
        assert administrator.run(f"backup {backup} --volumes", kills=0) == 0
        volumes.write_files(site.machines["w2"], "later rows")
        before, command = administrator.stored(), f"restore {backup} --namespace shop --yes"
        assert administrator.run(command, kills=0) == 3, site.output()
        assert administrator.run(f"{command} --replace", kills=0) == 0, site.output()
        rows = site.machines["w2"].read(f"{volumes.DIRECTORY}/{workloads.LEDGER_VOLUMES['rows']}/rows")
        assert rows.startswith("the first rows") and administrator.stored() > before
