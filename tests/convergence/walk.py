"""Takes one cluster through a sequence of inventories, and notes every violated property."""

import contextlib
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.convergence import examples, inventories, snapshots, workload
from tests.convergence.inventories import Row
from tests.e2e import killing, machines
from tests.e2e.cluster import REPOSITORY, Cluster
from tests.support import egress, log_stores
from tests.support.run_steps import steps_in

#: How long the controllers and agents get to finish what `up` has started.
_SETTLE_SECONDS = 40
_FIREWALL_RULES = (
    "INPUT -i lo -j ACCEPT",
    "INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
    "INPUT -p tcp --dport 22 -j ACCEPT",
    "INPUT -p ipv6-icmp -j ACCEPT",
)
_ADDON = "{apiVersion: v1, kind: ConfigMap, metadata: {name: example}, data: {greeting: hello}}\n"


class Files:
    """The files that the inventories name, from which each admin directory is copied."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        workload.write_webhook_image(directory / "webhook.tar")
        (directory / "addon.yml").write_text(_ADDON)
        shutil.copytree(REPOSITORY / "examples/scheduler-plugin", directory / "scheduler-plugin")
        self.placeholders = {
            examples.CA_CERTIFICATE: workload.create_ca().pair.certificate.decode(),
            examples.MIRROR_HOSTS: egress.mirror_hosts(os.environ.get("E2E_RELEASE") or "bookworm"),
        }


class Walk:
    """A cluster on machines that existed before it. It goes on after a problem, which `problems` collects."""

    def __init__(self, directory: Path, files: Files, servers: machines.Servers, problems: list[str]) -> None:
        self._directory, self._files, self.servers, self._problems = directory, files, servers, problems
        self._admin_count, self._has_firewall = 0, False
        self.row: Row = frozenset()
        self._new_admin_directory()

    def _new_admin_directory(self) -> None:
        self._admin_count += 1
        self._admin_directory = self._directory / f"admin{self._admin_count}"
        shutil.copytree(self._files.directory, self._admin_directory)

    def note(self, what: str, problems: Iterator[str] | list[str]) -> None:
        if lines := list(problems):
            self._problems.append(
                "\n  ".join([f"{what} ({', '.join(sorted(self.row)) or 'defaults'}):", *lines])
            )
            print(self._problems[-1], flush=True)

    def write_inventory(self, row: Row, **extra_settings: Any) -> None:
        inventory = inventories.build(row, self._files.placeholders, **extra_settings)
        self.cluster = Cluster(self._admin_directory, "walk", self.servers.add_connection_settings(inventory))
        self.row = row

    def _set_firewall(self, *, is_on: bool) -> None:
        """Change the administrator's own rules."""
        if is_on != self._has_firewall:
            rules = [f"-{'I' if is_on else 'D'} {rule}" for rule in _FIREWALL_RULES]
            policies = [f"-P {chain} {'DROP' if is_on else 'ACCEPT'}" for chain in ("INPUT", "FORWARD")]
            arguments = rules + policies if is_on else policies + rules
            script = "\n".join(
                f"{program} -w {line}" for program in ("iptables", "ip6tables") for line in arguments
            )
            for machine in self.servers.addresses:
                self.servers.shell(machine, script)
        self._has_firewall = is_on

    def install(self, row: Row) -> None:
        for machine, address in self.servers.addresses.items() if "dual-stack" in row else ():
            self.servers.shell(
                machine,
                f"ip address add fd00:94::{address.rpartition('.')[2]}/64 dev eth0 nodad\n"
                "ip route add default via fd00:94::1",
            )
        self._set_firewall(is_on="default-deny-firewall" in row)
        self._before, self._had_firewall = snapshots.of_machines(self.servers), self._has_firewall
        self.write_inventory(row)
        self._up("install")
        self._workload = workload.Workload(self.cluster, enforces_policies="flannel" not in row)
        self.note(
            "the workload after the installation",
            self._settled(lambda: self._workload.problems(self.cluster)),
        )

    def _up(self, what: str) -> str:
        started = time.monotonic()
        output = self.cluster.up()
        print(f"{what}: {time.monotonic() - started:.0f} s; {' '.join(sorted(self.row))}", flush=True)
        return output

    def change(self, row: Row, how: str) -> None:
        """Apply an inventory `plainly`, `from a new admin directory`, or `with a kill`."""
        if how == "from a new admin directory":
            self._new_admin_directory()
        # An administrator would have KubeForge manage the firewall before closing it, and open it first.
        self._set_firewall(is_on=self._has_firewall and "default-deny-firewall" in row)
        self.write_inventory(row)
        was_plan_empty = self.is_plan_empty()
        if how == "with a kill":
            killing.kill_at_random_step(self.cluster, "up", steps=60, after="converge")
        output = self._up(f"change {how}")
        is_changed, planned = any(self.cluster.changes(output).values()), json.loads(self._plan)["steps"]
        if how != "with a kill" and steps_in(output) != planned:
            self.note(f"plan before a change {how}", [f"it has {planned}, but up ran {steps_in(output)}"])
        self._set_firewall(is_on="default-deny-firewall" in row)
        if was_plan_empty and is_changed:
            self.note(f"plan before a change {how}", ["it was empty, but up changed machines"])
        if not self.is_plan_empty():
            self.note(f"plan after a change {how}", [self._plan[-3000:]])
        self.note(
            f"the workload after a change {how}", self._settled(lambda: self._workload.problems(self.cluster))
        )

    def is_plan_empty(self) -> bool:
        result = self.cluster.kubeforge("plan", "--no-diff", "--output=json", seconds=600, expect=None)
        assert result.returncode in (0, 2) and not result.stderr.startswith("Error"), result.stderr
        self._plan = result.stdout
        return result.returncode == 0

    def check_that_up_changes_nothing(self) -> None:
        before, output = self.snapshot(), self._up("repeat")
        if any(self.cluster.changes(output).values()):
            self.note("up after an empty plan", [output])
        self.compare("up after an empty plan", before)

    def snapshot(self) -> snapshots.Snapshot:
        return snapshots.of_machines(self.servers) | snapshots.of_api(self.cluster)

    def settled_snapshot(self) -> snapshots.Snapshot:
        """Return the state once it has stopped changing."""
        history = [self.snapshot()]

        def changes() -> Iterator[str]:
            history.append(self.snapshot())
            yield from snapshots.terminating_namespaces(history[-1])
            yield from snapshots.differences(*history[-2:])

        self.note("the state does not settle", self._settled(changes))
        return history[-1]

    def compare(self, what: str, expected: snapshots.Snapshot) -> None:
        self.note(
            what,
            self._settled(lambda: snapshots.differences(expected, self.snapshot(), snapshots.KEPT_BY_UP)),
        )

    def _settled(self, find_problems: Callable[[], Iterator[str]]) -> list[str]:
        deadline = time.monotonic() + _SETTLE_SECONDS
        while (problems := list(find_problems())) and time.monotonic() < deadline:
            time.sleep(4)
        return problems

    def uninstall(self) -> None:
        self.cluster.down()
        self._set_firewall(is_on=self._had_firewall)
        after = snapshots.of_machines(self.servers)
        self.note(
            "the machines after down", snapshots.differences(self._before, after, snapshots.KEPT_BY_DOWN)
        )


@contextlib.contextmanager
def installed(directory: Path, files: Files, row: Row, problems: list[str]) -> Iterator[Walk]:
    """Yield a fresh cluster on new machines. Afterwards, check that `down` restores them."""
    directory.mkdir()
    network = f"{examples.PREFIX}.0/24"
    with (
        machines.provision_servers(
            directory, "walk-servers", network, inventories.ADDRESSES, mirror=True
        ) as servers,
        contextlib.closing(log_stores.Loki(examples.HOST, examples.LOG_PORT)),
    ):
        walk = Walk(directory, files, servers, problems)
        walk.install(row)
        yield walk
        walk.uninstall()
