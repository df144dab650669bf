"""Whatever one worker replies, the other machines, the state and the admin host get the same.

`LYING_WORKER_SEEDS=50` tries more sequences of lies.
"""

import contextlib
import datetime
import io
import os
import random
import types

import msgspec
import pytest

from control_plane.api import node_credentials
from control_plane.api.errors import StatusError
from control_plane.api.resources import CONFIG_MAPS, NODES
from kubeforge import api_session, errors, progress
from kubeforge.change.step import Context
from kubeforge.cli import main
from kubeforge.commands import migration, up
from kubeforge.commands.results import Machines
from kubeforge.consent import Consent
from kubeforge.converge import ansible
from kubeforge.inventory import members
from kubeforge.membership import removal as membership
from kubeforge.rollout import canary, function_gate, probes, rollback, rollout, software, upgrade
from kubeforge.state import identity
from kubeforge.status import cluster_status
from tests.component.apiserver.running_server import Launcher
from tests.component.kubeforge import lying_worker
from tests.component.kubeforge.lying_worker import ADDRESSES, LIAR

pytestmark = pytest.mark.xdist_group("lying-worker")
SEEDS = range(int(os.environ.get("LYING_WORKER_SEEDS", "2")))
UP = ("up", "--until", "builtin_objects")


def run(cluster, *arguments):
    """Returns a command's exit code and output."""
    output = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
        code = main.run([*arguments, "-i", str(cluster.inventory.path)])
    return code, output.getvalue()


def register_nodes(cluster):
    """Registers all Nodes, and undoes an earlier removal."""

    async def create(api):
        with contextlib.suppress(StatusError):
            await api.delete(CONFIG_MAPS, node_credentials.REVOCATIONS_CONFIG_MAP, node_credentials.NAMESPACE)
        existing = {node["metadata"]["name"] for node in (await api.list(NODES)).items}
        for name in ADDRESSES.keys() - existing:
            cidr = f"10.244.{ADDRESSES[name][-2:]}.0/24"
            status = {"conditions": [{"type": "Ready", "status": "True"}]}
            await api.create(NODES, {"metadata": {"name": name}, "spec": {"podCIDR": cidr}, "status": status})

    api_session.run(cluster.state, create)


def run_commands(cluster):
    """Yields each command's name, exit code and output, and the state after it."""
    register_nodes(cluster)
    bundle = cluster.directory / "support.tar.gz"
    bundle.unlink(missing_ok=True)
    for command in (
        ("plan",),
        UP,
        ("status",),
        ("support-bundle", str(bundle)),
        ("remove", "--yes", "--force", LIAR),
    ):
        yield command[0], *run(cluster, *command), cluster.state_of_others()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("lies")
    with pytest.MonkeyPatch.context() as monkeypatch, contextlib.closing(Launcher(directory)) as launcher:
        # No pod starts and no kubelet reports here, so nothing is worth waiting for.
        for module, names in {
            rollout: ("DEADLINE", "OBSERVE_SECONDS", "WATCH_KUBELET"),
            canary: ("DEADLINE",),
            probes: ("DEADLINE",),
            function_gate: ("_SETTLE_SECONDS",),
            cluster_status: ("STARTUP_GRACE_SECONDS",),
        }.items():
            for name in names:
                monkeypatch.setattr(module, name, 0.0)
        cluster = lying_worker.Cluster(
            directory, monkeypatch, launcher().kubeconfig("admin", "system:masters")
        )
        register_nodes(cluster)
        code, output = run(cluster, *UP)
        assert code == 0, output
        yield cluster
        cluster.machines.close()
        ansible.drop_ssh_connections(cluster.state)


@pytest.fixture(scope="module")
def honest(cluster):
    with cluster.restored_afterwards():
        results = {name: (code, state) for name, code, _, state in run_commands(cluster)}
    assert {name: code for name, (code, _) in results.items() if name != "status"} == dict.fromkeys(
        ("plan", "up", "support-bundle", "remove"), 0
    )
    return types.SimpleNamespace(results=results, sent={name: set(cluster.sent[name]) for name in ADDRESSES})


@pytest.mark.parametrize("seed", SEEDS)
def test_lying_worker_changes_nothing_for_the_others_in_any_command(cluster, honest, seed):
    keys, previous_state = cluster.keys_of_others(), cluster.state_of_others()
    cluster.sent.clear()
    with cluster.restored_afterwards():
        cluster.lies = lying_worker.Lies(random.Random(seed), cluster.program, is_malformed=seed % 2)
        for command, code, output, state in run_commands(cluster):
            honest_code, honest_state = honest.results[command]
            assert "bug in KubeForge" not in output, output
            assert code == honest_code or LIAR in output.strip().rpartition("rror")[2], output
            assert state in (honest_state, previous_state), (
                command,
                [name for name in state if state[name] != honest_state.get(name)],
            )
            previous_state = state
    for name in ADDRESSES.keys() - {LIAR}:
        assert cluster.sent[name] <= honest.sent[name]
    assert seed % 2 or any(text.startswith("files\n") for text in cluster.sent[LIAR])
    assert len(keys) > 20
    assert not [key for key in keys for text in cluster.sent[LIAR] if key in text]
    assert not cluster.program.with_suffix(".ran").exists()


def decide(cluster, change=lambda text: text):
    """Returns what `up --allow-pod-restarts` and `rollback` conclude about the other machines."""
    cluster.lies = types.SimpleNamespace(text=change)
    now = datetime.datetime.now(datetime.UTC)
    context = Context(
        state=cluster.state, reporter=progress.SilentReporter(), now=now, consent=Consent(pod_restarts=True)
    )
    stages = tuple(stage for stage in up.STEPS if stage.name in ("preflight", "bundle"))
    inventory = cluster.inventory
    results = migration.run(context, inventory, lambda: inventory, stages)
    seen, fingerprint = results[Machines], identity.cluster_fingerprint(cluster.state)
    pending = upgrade.plan_upgrade(seen.inventory, seen.facts, fingerprint)
    with pytest.raises(errors.StateError, match="no machine has a previous release"):
        rollback.plan_rollback(inventory, seen.facts, identity.cluster_fingerprint(cluster.state))
    upgraded = {name for wave in pending.waves for name in wave.machines} if pending else set()
    switched = {name for name, _ in results[software.Changes].switch.changes}
    return (
        seen.inventory,
        results[software.Changes].etcd_steps,
        (upgraded | switched) - {LIAR},
        cluster.state_of_others(),
    )


@pytest.mark.tier3
def test_no_single_false_fact_changes_a_decision_about_the_others(cluster):
    register_nodes(cluster)
    keys = [line.partition("=")[0] for line in cluster.facts(LIAR).splitlines()]
    lies = [
        *lying_worker.FALSE_FACTS,
        *(f"identity={cluster.machine_file(LIAR, name)}" for name in ("0.1.0+abc", "9" * 5000, "../x")),
        *(f"{key}={text}" for key in keys for text in ("", "1e999", "[" * 5000, "9" * 5000, "a b c")),
    ]
    with cluster.restored_afterwards():
        expected = decide(cluster)
        for lie in lies:
            try:
                assert decide(cluster, lambda text, lie=lie: f"{text}{lie}\n") == expected, lie
            except errors.KubeforgeError as error:
                if not isinstance(error, errors.MachineError | errors.ConfigError) or LIAR not in str(error):
                    pytest.fail(f"{lie[:100]} stops the run without naming the worker: {error}")
                # A worker that disagrees with the control plane is repaired.
                assert not lie.startswith(("api_", "flags=", "network_plugin=", "pod_ranges=")), error


@pytest.mark.parametrize("address", lying_worker.OTHER_SPELLINGS)
def test_joining_worker_gets_no_address_of_the_control_plane_in_another_spelling(cluster, address):
    lie = f"addresses=10.93.0.22 {address}\ninterfaces=eth0,10.93.0.22/24,0 eth0,{address}/64,0\n"
    with cluster.restored_afterwards():
        members.forget_second_addresses(cluster.state, [LIAR])
        with pytest.raises(errors.MachineError, match=f"^{LIAR}: the interface of .* has no IPv6 address"):
            decide(cluster, lambda text: text + lie)


def test_unrecorded_node_cannot_have_another_machine_reset(cluster):
    stranger = msgspec.structs.replace(members.read(cluster.state)["w1"], name="stranger")
    cluster.sent.clear()
    with cluster.restored_afterwards():
        (warning,) = membership.remove_machines(
            cluster.inventory, cluster.state, [stranger], print, Consent(force=True)
        )
    assert warning.startswith("stranger was not reset, because the machine at 10.93.0.21 has no kubelet")
    assert not [text for text in cluster.sent["w1"] if text.startswith("reset\n")]
