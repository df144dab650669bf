"""A saved plan covers no more than was shown, also when a step decides again."""

import datetime
import hashlib
from pathlib import Path

import msgspec
import pytest

from kubeforge import errors, progress
from kubeforge.change import executor, saved_plan
from kubeforge.change.plan import Plan, Planned
from kubeforge.change.review import StalePlan
from kubeforge.change.step import Action, Change, Context, Item, Step
from kubeforge.consent import Consent
from kubeforge.effects.model import DataLoss, Effects, Ref, WorkloadEffect
from kubeforge.inventory import load
from kubeforge.state import identity
from kubeforge.state import local as states

INVENTORY = load.load(Path(__file__).parents[4] / "inventories/single.yml")
NOW = datetime.datetime(2027, 1, 1, tzinfo=datetime.UTC)
WEB, DB = Ref("Deployment", "shop", "web"), Ref("StatefulSet", "shop", "db")
INPUTS = saved_plan.Inputs(release="1.0.0", options=(), inventory={}, applied="")


def installed(directory):
    state = states.ClusterState(directory)
    states.write_atomic(state.pki_dir / "sa.key", str(directory))
    states.write_atomic(state.super_admin_kubeconfig, "")
    identity.ensure_cluster_identity(state, "shop", NOW)
    return state


def effect(workload, outcome="restarts", pods=("a",), **fields):
    return WorkloadEffect(
        workload=workload, uid="", outcome=outcome, pods=pods, total=3, nodes=(), cause="why", **fields
    )


def volume(name, kind="local", remedy="move it"):
    return DataLoss(type=kind, owner=Ref("PVC", "shop", name), volume="1Gi", cause="why", remedy=remedy)


def having(*workloads, **fields):
    return Effects(workloads=workloads, checked=frozenset({WEB, DB}), **fields)


@pytest.mark.parametrize(
    ("shown", "now", "is_covered"),
    [
        pytest.param(having(effect(WEB)), having(effect(WEB, pods=("b", "c"))), True, id="other-pods"),
        pytest.param(having(), having(effect(WEB)), True, id="known-workload-has-moved"),
        pytest.param(having(), having(effect(DB, reason="unavailable")), False, id="new-outage"),
        pytest.param(having(), having(effect(Ref("Deployment", "shop", "new"))), False, id="new-workload"),
        pytest.param(having(effect(WEB)), having(effect(WEB, "down")), False, id="worse"),
        pytest.param(having(effect(WEB, "down")), having(effect(WEB)), True, id="better"),
        pytest.param(having(effect(DB, "down")), having(effect(DB, "down", blocks=True)), False, id="ready"),
        pytest.param(having(effect(DB, "down")), having(effect(DB, "down", ("a", "b"))), False, id="more"),
        pytest.param(having(data=(volume("a"),)), having(data=(volume("b"),)), False, id="other-volume"),
        pytest.param(having(data=(volume("a", remedy=""),)), having(data=(volume("a"),)), False, id="lost"),
        pytest.param(having(), having(data=(volume("a", "emptyDir", ""),)), True, id="scratch-data"),
        pytest.param(having(effect(WEB)), Effects(is_known=False), False, id="api-is-down"),
    ],
)
def test_harm_is_compared_by_workload(tmp_path, shown, now, is_covered):
    plan = Plan(inventory=INVENTORY, changes=(), effects=shown)
    reviewed = saved_plan.review_of(plan, saved_plan.Key(installed(tmp_path)))
    assert (not list(reviewed.greater_harm(now))) == is_covered


class Upgrade(Step):
    name = "upgrade"

    def plan(self, wanted, observed):
        return Change()

    def run(self, change, context):
        raise AssertionError("it was not reviewed")


@pytest.mark.parametrize(
    ("later", "reason"),
    [
        (Planned(Upgrade(), Change()), "a new step: upgrade"),
        (Planned(Action("roll", pytest.fail), Change(items=(Item("risk", "tokens"),))), "risk tokens"),
    ],
)
def test_step_that_decides_again_is_bound_whatever_the_consent(tmp_path, later, reason):
    def decide_again(context):
        context.results.add(Plan(inventory=INVENTORY, changes=(first, later)))

    first = Planned(Action("preflight", decide_again), Change())
    plan, state = Plan(inventory=INVENTORY, changes=(first,)), states.ClusterState(tmp_path)
    context = Context(
        state=state,
        reporter=progress.SilentReporter(),
        now=NOW,
        consent=Consent(risks=True, downtime=True),
        reviewed=saved_plan.review_of(plan, saved_plan.Key(state)),
    )
    with pytest.raises(StalePlan, match=reason):
        executor.run(context, plan)


def save(path, state):
    key = saved_plan.Key(state, creates=True)
    inputs = msgspec.structs.replace(INPUTS, inventory={"registries": key.digest("hunter2")})
    saved_plan.write(path, state, "shop", key, inputs, Plan(inventory=INVENTORY, changes=()))
    return saved_plan.read(path)


def test_plan_replaces_only_another_plan(tmp_path):
    state, path = installed(tmp_path / "state"), tmp_path / "inventory.yml"
    path.write_text("all: {}\n")
    with pytest.raises(errors.UsageError, match="is no saved plan"):
        save(path, state)
    assert path.read_text() == "all: {}\n"
    path.write_text("")  # As from mktemp.
    assert save(path, state) == save(path, state)


def refusal(saved, state, name="shop"):
    with pytest.raises(StalePlan) as raised:
        saved_plan.require_genuine(saved, state, name, saved_plan.Key(state))
    return raised.value.message


def test_plan_works_only_for_its_cluster_and_its_digests_depend_on_that_key(tmp_path):
    state, other = installed(tmp_path / "one"), installed(tmp_path / "two")
    saved = save(tmp_path / "plan", state)
    saved_plan.require_genuine(saved, state, "shop", saved_plan.Key(state))
    assert saved.inputs != save(tmp_path / "other", other).inputs
    assert hashlib.sha256(b"hunter2").hexdigest()[:8] not in (tmp_path / "plan").read_text()
    assert "not for staging" in refusal(saved, state, "staging")
    assert "another cluster named shop" in refusal(saved, other)
    assert "edited" in refusal(msgspec.structs.replace(saved, inputs=INPUTS), state)
    states.write_atomic(state.pki_dir / "sa.key", "new")
    assert "rotated" in refusal(saved, state)


def test_plan_of_a_new_cluster_needs_its_state_directory_and_works_once(tmp_path):
    state = states.ClusterState(tmp_path / "state")
    saved = save(tmp_path / "plan", state)
    saved_plan.require_genuine(saved, state, "shop", saved_plan.Key(state))
    assert "only with the state directory" in refusal(saved, states.ClusterState(tmp_path / "empty"))
    assert "did not exist yet" in refusal(saved, installed(state.root))


@pytest.mark.parametrize("content", [b"", b'{"cluster": "sh', b"[]", b'{"changes": []}', b'{"\xff": 1}'])
def test_damaged_file_is_refused(tmp_path, content):
    (tmp_path / "plan").write_bytes(content)
    with pytest.raises(StalePlan, match="is damaged"):
        saved_plan.read(tmp_path / "plan")


def test_missing_file_is_a_usage_error(tmp_path):
    with pytest.raises(errors.UsageError, match="cannot read"):
        saved_plan.read(tmp_path / "plan")
