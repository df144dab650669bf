"""The plan is decided from values alone, and nothing is allowed without the user's consent."""

import datetime
import io

import msgspec
import pytest

from kubeforge import consent, errors, progress
from kubeforge.backups.partial.lost_addons import Loss
from kubeforge.change.step import Action, Context
from kubeforge.cli import execution, output
from kubeforge.cli import up as up_command
from kubeforge.commands import decision, limited_runs, observation, up
from kubeforge.commands import plan as planning
from kubeforge.commands.observation import Observed, Request
from kubeforge.commands.pending_objects import PendingObjects
from kubeforge.commands.results import Changed, Machines
from kubeforge.commands.steps.objects import Objects
from kubeforge.consent import Consent, Refusal
from kubeforge.converge import selection
from kubeforge.effects.model import Effects
from kubeforge.inventory import load, members
from kubeforge.migrations import interface, kinds, record, schedule
from kubeforge.preflight import facts
from kubeforge.preflight import inspection as preflight
from kubeforge.providers import provisioning
from kubeforge.providers.interface import ProvisionError
from kubeforge.state import identity
from kubeforge.state import local as states
from tests.support.steps import run_step
from tests.unit.kubeforge.inventories import host_group_yaml, write

REQUEST = Request(now=datetime.datetime.now(datetime.UTC), steps=up.STEPS)
EVERY_RUN = (
    "provision",
    "preflight",
    "pki",
    "bundle",
    "converge",
    "builtin_objects",
    "verify",
    "backup",
)
CHANGE = interface.Change(
    kind="service_cidr", old={"service_cidr": "10.100.0.0/16"}, new={"service_cidr": "10.96.0.0/12"}
)


@pytest.fixture
def inventory(tmp_path):
    groups = host_group_yaml("control_plane", "192.0.2.11") + host_group_yaml(
        "workers", "192.0.2.21", "192.0.2.22"
    )
    return load.load(write(tmp_path, "", groups))


def decide(installed, **options):
    return decision.decide(*observe(installed, **options))


def observe(installed, *, without=(), request=REQUEST, **observations):
    machines = tuple(machine for machine in installed.machines if machine.name not in without)
    wanted = msgspec.structs.replace(installed, machines=machines)
    recorded = {machine.name: members.from_machine(installed, machine) for machine in installed.machines}
    found = {machine.name: facts.Facts() for machine in machines}
    observations.setdefault("objects", PendingObjects(is_installed=True))
    return wanted, Observed(request=request, inventory=wanted, recorded=recorded, facts=found, **observations)


def test_unchanged_cluster_gets_only_the_steps_of_every_run(inventory):
    plan = decide(inventory)
    assert (plan.steps, plan.refusals, plan.is_empty) == (EVERY_RUN, (), True)


def test_observations_add_steps(inventory):
    plan = decide(
        inventory, without=["w2"], objects=PendingObjects(may_have_addons=True), starts_encrypting=True
    )
    assert set(plan.steps) - set(EVERY_RUN) == {"remove_machines", "encryption", "user_addons"}
    assert list(plan.disruption.removed) == ["w2"]


def test_answer_covers_only_the_machines_that_were_named(inventory):
    with pytest.raises(consent.Question, match="w2 leaves") as raised:
        consent.require(decide(inventory, without=["w2"]).refusals, Consent())
    answered = Consent().with_answer(raised.value)
    consent.require(decide(inventory, without=["w2"]).refusals, answered)
    with pytest.raises(consent.Question, match="w1 leaves"):
        consent.require(decide(inventory, without=["w1", "w2"]).refusals, answered)


def test_worker_without_a_node_is_forgotten_without_a_question_or_a_drain(inventory):
    plan = decide(inventory, without=["w2"], nodes=frozenset({"cp1", "w1"}))
    assert [item.text.split()[0] for item in plan.cluster] == ["w2"] and not plan.departures
    assert (plan.steps, plan.refusals, plan.is_empty) == (EVERY_RUN, (), False)


def test_all_refusals_come_together_with_the_exit_code_of_the_first(inventory):
    unreachable = Refusal(errors.MachineError(["w1: no route"], hint="start it"))
    plan = decide(inventory, without=["w2"], machine_refusals=[unreachable], loss="its disk is empty")
    plan = plan.with_effects(Effects(failure="the check has failed"))
    expected = [
        (Consent(), 3, ["w2 leaves", "w1: no route", "its disk is empty", "the check has failed"]),
        (Consent(removals=True, empty_datastore=True), 4, ["w1: no route", "the check has failed"]),
        (Consent(removals=True, empty_datastore=True, downtime=True), 4, ["w1: no route"]),
    ]
    for given, code, texts in expected:
        with pytest.raises(errors.KubeforgeError) as raised:
            consent.require(plan.refusals, given)
        assert not isinstance(raised.value, consent.Question), "no answer could lift all of them"
        assert raised.value.exit_code == code and "start it" in raised.value.hint.splitlines()
        assert all(text in line for text, line in zip(texts, str(raised.value).splitlines(), strict=True))


def test_migration_adds_steps_and_only_up_may_run_them(inventory):
    steps, of_up = schedule.all_steps([CHANGE], inventory), msgspec.structs.replace(REQUEST, may_migrate=True)
    plan = decide(inventory, request=of_up, migration=steps)
    assert (plan.steps, planning.Preview(plan).migration) == (EVERY_RUN, list(map(str, steps)))
    assert plan.needs("pod_restarts")
    resumed = decide(
        inventory,
        request=of_up,
        migration=steps[1:],
        unfinished=record.Record(changes=(CHANGE,), step="move"),
    )
    assert (planning.Preview(resumed).stages, planning.Preview(resumed).migration) == (
        (),
        list(map(str, steps[1:])),
    )
    consent.require(resumed.refusals, Consent(continuation=True))
    everything = Consent(pod_restarts=True, risks=True, downtime=True)
    with pytest.raises(kinds.MigrationNeeded):
        consent.require(decide(inventory, migration=steps).refusals, everything)
    limited = msgspec.structs.replace(of_up, scope=selection.Scope(limit=frozenset({"w1"})))
    with pytest.raises(errors.UsageError, match="several rollouts"):
        consent.require(decide(inventory, request=limited, migration=steps).refusals, everything)


def test_previous_ports_are_closed_in_a_step_that_a_limit_postpones(inventory):
    moving = inventory.derive(previous_gateway_ports=(80, 443))
    assert "close_ports" in decide(moving).steps
    limited = msgspec.structs.replace(REQUEST, scope=selection.Scope(limit=frozenset({"w1"})))
    assert "close_ports" not in decide(moving, request=limited).steps


@pytest.mark.parametrize(("limit", "is_refused"), [({"cp1", "w1"}, False), ({"w1"}, True)])
def test_control_plane_can_move_without_a_worker_but_not_the_reverse(inventory, limit, is_refused):
    recorded = {machine.name: members.from_machine(inventory, machine) for machine in inventory.machines}
    machines = tuple(msgspec.structs.replace(item, address=f"{item.address}0") for item in inventory.machines)
    request = msgspec.structs.replace(REQUEST, scope=selection.Scope(limit=frozenset(limit)))
    wanted = limited_runs.without_moves_outside_limit(
        msgspec.structs.replace(inventory, machines=machines), recorded, request.scope
    )
    found = {machine.name: facts.Facts() for machine in machines}
    observed = Observed(request=request, inventory=wanted, recorded=recorded, facts=found)
    plan = decision.decide(wanted, observed)
    assert [member.name for member in decision.membership_of(observed).moving] == ["cp1", "w1"]
    assert bool(plan.refusals) == is_refused


@pytest.mark.parametrize(
    ("settings", "port"),
    [
        ("", 0),
        ("network: {mode: vxlan, vxlan_port: 4790}", 4790),
        ("component_flags: {kube-network: {mode: vxlan}}", 8472),
    ],
)
def test_tunnel_is_unchanged_if_it_follows_the_settings_or_the_flags(tmp_path, settings, port):
    path = tmp_path / "inventory.yml"
    hosts = "control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}"
    path.write_text(f"all: {{vars: {{kubeforge: {{{settings}}}}}, children: {{{hosts}}}}}")
    wanted = load.load(path)
    assert not observation.changes_tunnel(wanted, facts.Facts(tunnel_port=port))
    assert observation.changes_tunnel(wanted, facts.Facts(tunnel_port=5000))


def test_unreachable_machine_is_not_assumed_to_have_the_tunnel_from_before_the_last_run(inventory, tmp_path):
    state = states.ClusterState(tmp_path / "state")
    preflight.cache_facts(state, {"cp1": facts.Facts(cpus=2, tunnel_port=8472)})
    cached = preflight.cached_facts_outside_limit(inventory, state, {"w1"})["cp1"]
    assert cached.cpus == 2 and not observation.changes_tunnel(inventory, cached)


@pytest.mark.parametrize("is_restore", [False, True])
def test_restore_creates_machines_before_it_knows_whether_a_missing_worker_is_lost(
    inventory, tmp_path, monkeypatch, is_restore
):
    class Provider:
        def describe(self):
            return []

        def ensure(self, *_):
            raise ProvisionError("asked to create machines")

    state = states.ClusterState(tmp_path / "state")
    members.record_members(state, inventory)
    monkeypatch.setattr(provisioning, "provider", lambda *_: Provider())
    monkeypatch.setattr(provisioning, "machine_specs", lambda _: ())
    monkeypatch.setattr(observation.drain, "list_node_members", lambda _: {})
    wanted = msgspec.structs.replace(inventory, machines=inventory.machines[:-1])
    context = Context(
        state=state,
        reporter=progress.SilentReporter(),
        now=REQUEST.now,
        consent=Consent(empty_datastore=is_restore),
    )
    with pytest.raises(errors.ProvisionFailed if is_restore else consent.Question):
        run_step("provision", context, wanted)


def test_question_is_no_failure_and_is_asked_once(inventory, tmp_path, monkeypatch):
    def preflight(context):
        consent.require(decide(inventory, without=["w2"]).refusals, context.consent)

    def run(given):
        reporter, state = progress.PlainReporter(log), states.ClusterState(tmp_path / "state")
        context = Context(state=state, reporter=reporter, now=REQUEST.now, consent=given)
        return up.run(context, inventory, (Action("preflight", preflight),))

    log, questions = io.StringIO(), []
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr(output, "confirm", lambda text: questions.append(text) or True)
    assert execution.asking(run, Consent()).times
    assert len(questions) == 1 and "Their pods are evicted" in questions[0]
    assert "a confirmation is needed" in log.getvalue() and "failed" not in log.getvalue()


def test_plan_shows_what_the_defaults_of_nodes_would_break(inventory):
    """It suggests the flag that lifts these refusals."""
    problems = ["w1: its pods would no longer fit", "w2: its pods would no longer fit"]
    plan = decide(inventory, node_refusals=[Refusal(errors.MachineError(problems), "downtime")])
    assert [item.text for item in plan.cluster if item.kind == "risk"] == problems


def test_run_that_cannot_check_the_protections_warns(inventory, tmp_path, monkeypatch):
    def fail(*arguments, **options):
        raise errors.VerifyError("the API did not respond")

    monkeypatch.setattr(observation.api_session, "run", fail)
    observed = observe(inventory, objects=PendingObjects(api_failure="it is down"))[1]
    observation._observe_protections(observed, states.ClusterState(tmp_path))
    assert not observed.software_refusals and "the API did not respond" in observed.warnings[0]


def test_summary_adds_up_the_changes_of_all_steps(inventory, tmp_path, capsys):
    context = Context(
        state=states.ClusterState(tmp_path), reporter=progress.SilentReporter(), now=REQUEST.now
    )
    results = context.results
    results.add(Machines(inventory), Changed(machines={"cp1": 0, "w1": 2}), Changed(machines={"w1": 1}))
    up_command._print_summary(results, context.state, inventory.machines)
    rows = [line.split() for line in capsys.readouterr().out.splitlines() if "192.0.2." in line][:3]
    assert {row[0]: row[-1] for row in rows} == {"cp1": "0", "w1": "3", "w2": "0"}


@pytest.mark.parametrize(
    ("running", "expected"), [("0.6.0", "0.6.0"), ("0.7.0", None)], ids=["unchanged", "upgraded-since"]
)
def test_stopped_member_is_not_judged_by_facts_from_before_the_last_change(
    inventory, tmp_path, running, expected
):
    def on(release):
        installed = identity.Machine(cluster=cluster, role="workers", release=release)
        return facts.Facts(arch="aarch64", has_nvidia_runtime=True, identity=installed)

    state = states.ClusterState(tmp_path / "state")
    states.make_dir(state.ansible_dir)
    cluster = identity.ensure_cluster_identity(state, "c", REQUEST.now)
    preflight.cache_facts(state, {machine.name: on("0.6.0") for machine in inventory.machines})
    request = msgspec.structs.replace(REQUEST, absent=frozenset({"w2"}))
    _, observed = observe(inventory, request=request, fingerprint=identity.cluster_fingerprint(state))
    assumed = observation._assumed_facts(observed, state, {"cp1": on(running), "w1": on(running)})["w2"]
    assert (assumed.identity and assumed.identity.release, assumed.has_nvidia_runtime) == (expected, True)
    observed.facts["w2"] = assumed
    assert "w2" not in observed.new_names


@pytest.mark.parametrize(("leaving", "expected"), [(("w2",), True), (("w2", "surplus"), False)])
def test_shared_certificates_are_revoked_by_the_last_step_that_changes_members(inventory, leaving, expected):
    plan = decide(inventory, without=["w2"], request=msgspec.structs.replace(REQUEST, leaving=leaving))
    assert plan.find(Objects).updates_all_machines == expected == ("remove_replaced" not in plan.steps)


@pytest.mark.parametrize("has_data", [True, False])
def test_addon_is_installed_without_its_lost_data_only_with_consent(inventory, has_data):
    loss = Loss("its namespace is gone", "kubeforge restore --namespace shop", has_data)
    plan = decide(
        inventory, addon_losses=[loss], objects=PendingObjects(is_installed=True, may_have_addons=True)
    )
    assert plan.needs("empty_datastore") == has_data
    assert loss.command in (plan.refusals[-1].error.hint if has_data else plan.warnings[-1])
