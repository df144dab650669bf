"""A changed standby becomes the leader. The schedulers and their Lease are real; SSH is simulated."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from kubeforge import resources
from kubeforge.inventory import load, model
from kubeforge.rollout import leadership
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.support.waiting import eventually

UNIT = "kube-scheduler"


class Schedulers:
    """One scheduler for each machine, under a host name that differs from the machine's name."""

    def __init__(self, server: RunningServer) -> None:
        self._server, self._kubeconfig = server, server.kubeconfig()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.restarted: list[str] = []

    def start(self, name: str) -> None:
        program = Path(sys.executable).with_name(UNIT)
        script = f"hostname host-{name}; exec {program} --kubeconfig={self._kubeconfig} --secure-port=0"
        with (self._server.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(["unshare", "--uts", "sh", "-c", script], stderr=log)

    def stop(self, name: str) -> None:
        self.processes[name].terminate()
        self.processes[name].wait(60)

    def run_as_root(self, _: object, machine: model.Machine, script: shell.Script) -> str:
        if "restart" in shell.render(script):
            self.restarted.append(machine.name)
            self.stop(machine.name)
        return f"host-{machine.name}\n"

    def leader(self) -> str:
        path = f"/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{UNIT}"
        return str(self._server.admin.get(path).json.get("spec", {}).get("holderIdentity") or "")


def test_hand_over_restarts_the_others_only_while_the_changed_machine_is_a_standby(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inventory = load.load(resources.path("inventories/local.yml"))
    state = states.ClusterState(tmp_path / "state")
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(contextlib.closing(Launcher(tmp_path)))()
        states.write_atomic(state.super_admin_kubeconfig, server.kubeconfig().read_bytes())
        schedulers = Schedulers(server)
        monkeypatch.setattr(ssh, "connect", lambda *_: contextlib.nullcontext())
        monkeypatch.setattr(ssh, "run_as_root", schedulers.run_as_root)
        monkeypatch.setattr(leadership, "ELECTION_SECONDS", 120.0)
        for name in ("cp2", "cp3", "cp1"):
            schedulers.start(name)
            stack.callback(schedulers.stop, name)
            eventually(schedulers.leader, "a leader", 120)
        assert schedulers.leader().startswith("host-cp2_")
        assert leadership.hand_over(inventory, state, UNIT, "cp1")
        assert schedulers.leader().startswith("host-cp1_") and set(schedulers.restarted) == {"cp2", "cp3"}
        schedulers.restarted.clear()
        assert leadership.hand_over(inventory, state, UNIT, "cp1") and not schedulers.restarted
