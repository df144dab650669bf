"""The order of steps, and how an interrupted migration continues or returns."""

import datetime
import io

import msgspec
import pytest

from kubeforge import errors, progress
from kubeforge.change.step import Action, Context
from kubeforge.cli import common, rollback, rotate
from kubeforge.commands import migration, up
from kubeforge.commands.results import Machines
from kubeforge.config import api_endpoint
from kubeforge.consent import Consent
from kubeforge.converge import firewall, selection
from kubeforge.inventory import example_addresses
from kubeforge.migrations import interface, kinds, record, schedule
from kubeforge.objects import manifests
from kubeforge.pki import apiserver_sans
from kubeforge.pki import issuing as pki
from kubeforge.preflight import checks, facts, immutable_settings
from kubeforge.preflight import inspection as preflight
from kubeforge.remote_state import archive
from kubeforge.remote_state import fetching as remote_state
from kubeforge.state import local as states
from tests.unit.kubeforge.migrations.sites import load_inventory

OLD, NEW = "10.96.0.0/16", "172.20.0.0/20"
SERVICES = interface.Change(
    kind="service_cidr",
    old={"service_cidr": OLD, "dns.address": "10.96.0.10"},
    new={"service_cidr": NEW, "dns.address": "172.20.0.10"},
)
API = interface.Change(
    kind="api",
    old=api_endpoint.to_values("https://10.88.0.8:6443", "10.88.0.8", ""),
    new=api_endpoint.to_values("https://10.88.0.9:6443", "10.88.0.9", ""),
)
INSTALLED = facts.parse(f"flags=service-cluster-ip-range={OLD} cluster-dns=10.96.0.10")


def remaining(tmp_path, step, cidr):
    wanted = load_inventory(tmp_path, service_cidr=cidr)
    steps = schedule.remaining_steps(record.Record(changes=(SERVICES,), step=step), wanted)
    return [(item.step.name, ",".join(map(str, item.inventory(wanted).service_cidrs))) for item in steps]


def test_interrupted_step_is_repeated(tmp_path) -> None:
    assert remaining(tmp_path, "restart", NEW) == [("restart", f"{NEW},{OLD}"), ("remove", NEW)]


@pytest.mark.parametrize(("step", "first"), [("add", 3), ("move", 1), ("restart", 1), ("remove", 0)])
def test_old_value_reverses_only_what_may_have_happened(tmp_path, step, first) -> None:
    both = f"{OLD},{NEW}"
    steps = [("add", f"{NEW},{OLD}"), ("move", both), ("restart", both), ("remove", OLD)]
    assert remaining(tmp_path, step, OLD) == steps[first:]


@pytest.mark.parametrize(
    ("step", "restarts_pods"), [("add", False), ("move", True), ("restart", True), ("remove", False)]
)
def test_way_back_from_a_half_shrunk_range_restarts_pods(tmp_path, step, restarts_pods) -> None:
    shrink = msgspec.structs.replace(SERVICES, new=SERVICES.old | {"service_cidr": "10.96.0.0/20"})
    wanted = load_inventory(tmp_path, service_cidr=OLD)
    steps = schedule.remaining_steps(record.Record(changes=(shrink,), step=step), wanted)
    assert any(item.step.restarts_pods for item in steps) == restarts_pods
    saved = msgspec.json.decode(msgspec.json.encode(steps[0].record), type=record.Record)
    assert list(map(str, schedule.remaining_steps(saved, wanted))) == list(map(str, steps))


def test_third_value_is_refused_until_the_change_is_finished(tmp_path) -> None:
    with pytest.raises(errors.ConfigError, match="neither the old nor the new values"):
        remaining(tmp_path, "move", "172.21.0.0/20")


def test_later_change_keeps_its_old_values_and_can_be_dropped(tmp_path) -> None:
    unfinished = record.Record(changes=(API, SERVICES), step="move")
    wanted = load_inventory(tmp_path, service_cidr=NEW)
    cidrs = [
        str(item.inventory(wanted).settings.service_cidr)
        for item in schedule.remaining_steps(unfinished, wanted)
    ]
    assert cidrs == [OLD, OLD, OLD, NEW, NEW, NEW]
    assert len(schedule.remaining_steps(unfinished, load_inventory(tmp_path, service_cidr=OLD))) == 2


@pytest.mark.parametrize(
    ("settings", "restarts_pods"),
    [
        ({"service_cidr": "10.96.0.0/12"}, False),
        ({"service_cidr": "10.96.0.0/20"}, True),
        ({"service_cidr": NEW}, True),
        ({"service_cidr": OLD, "dns": {"address": "10.96.0.53"}}, True),
    ],
)
def test_every_step_of_a_service_change_passes_preflight(tmp_path, settings, restarts_pods) -> None:
    wanted, kind = load_inventory(tmp_path, **settings), kinds.KINDS["service_cidr"]
    change = interface.Change(
        kind=kind.name, old=kind.running(wanted, {"cp1": INSTALLED}), new=kind.wanted(wanted)
    )
    steps = schedule.all_steps([change], wanted)
    assert change.old == SERVICES.old and any(item.step.restarts_pods for item in steps) == restarts_pods
    for inventory in (
        schedule.with_old_values(wanted, [change]),
        *(item.inventory(wanted) for item in steps),
    ):
        assert list(immutable_settings.find_problems(inventory, INSTALLED)) == []


@pytest.mark.parametrize(
    "settings", [{"extra_service_cidrs": [NEW]}, {"dns": {"address": "169.254.25.10"}}, {}], ids=str
)
def test_ordinary_changes_need_no_migration(tmp_path, settings) -> None:
    wanted = load_inventory(tmp_path, service_cidr=OLD, **settings)
    assert kinds.KINDS["service_cidr"].running(wanted, {"cp1": INSTALLED}) is None


def test_both_ranges_have_objects_and_certificates_until_the_last_step(tmp_path) -> None:
    wanted = load_inventory(tmp_path, service_cidr=NEW, extra_service_cidrs=["172.30.0.0/24"])
    add, *_, remove = (item.inventory(wanted) for item in schedule.all_steps([SERVICES], wanted))
    assert manifests.template_values(add, b"", "", "")["service_cidrs"] == [OLD, NEW, "172.30.0.0/24"]
    assert manifests.template_values(remove, b"", "", "")["service_cidrs"] == ["172.30.0.0/24"]
    assert {"10.96.0.1", "172.20.0.1"} <= set(apiserver_sans.sans_for_cluster(add))
    assert "10.96.0.1" not in apiserver_sans.sans_for_cluster(remove)


@pytest.mark.parametrize(
    ("cidr", "message"),
    [
        ("10.244.0.0/20", "overlaps pod_cidr"),
        ("10.88.0.0/24", "overlaps the address of cp1"),
        ("fd00::/112", "IPv6"),
    ],
)
def test_unusable_extra_service_cidr_is_rejected(tmp_path, cidr, message) -> None:
    with pytest.raises(errors.ConfigError, match=f"extra_service_cidrs.*{message}"):
        load_inventory(tmp_path, extra_service_cidrs=[cidr])


STARTED, ANY = Consent(continuation=True), Consent(continuation=True, pod_restarts=True)


def find_change_of_services(monkeypatch):
    """Let the machines show the old Service CIDR."""
    monkeypatch.setattr(
        preflight,
        "gather_all_facts",
        lambda inventory, *_: ({m.name: facts.Facts() for m in inventory.machines}, []),
    )
    monkeypatch.setattr(checks, "problems", lambda *_: [])
    monkeypatch.setattr(example_addresses, "reject_example_addresses", lambda _: None)
    monkeypatch.setattr(firewall, "grouped_lockout_warnings", lambda *_: [])
    monkeypatch.setattr(kinds, "find_changes", lambda *_, **__: ((SERVICES,), {}))
    monkeypatch.setattr(pki, "issue_admin_kubeconfigs", lambda *_: None)
    for name in ("problems", "risks"):
        monkeypatch.setattr(type(kinds.KINDS["service_cidr"]), name, lambda *_: ())


@pytest.fixture
def interrupted(tmp_path) -> Context:
    state = states.ClusterState(tmp_path / "state")
    record.write(state, record.Record(changes=(SERVICES,), step="move"))
    return Context(state=state, reporter=progress.SilentReporter(), now=datetime.datetime.now(datetime.UTC))


def test_record_reaches_other_admin_hosts_and_stops_other_commands(tmp_path, interrupted) -> None:
    other = states.ClusterState(tmp_path / "other")
    packed = archive.pack_archive(archive.read_files(interrupted.state, sealed=False), "")
    archive.replace_shared_files(other, archive.unpack_archive(packed, ""), sealed=False)
    assert f"service_cidr from {OLD} to {NEW}" in record.describe(other)
    with pytest.raises(errors.StateError, match="is not finished"):
        up.run(interrupted, load_inventory(tmp_path))


@pytest.mark.parametrize(("cidr", "consent"), [(NEW, Consent()), (OLD, STARTED)])
def test_watch_and_reversals_need_the_flag(tmp_path, interrupted, cidr, consent) -> None:
    with pytest.raises(errors.MachineError, match="restarts pods") as raised:
        migration.run(
            msgspec.structs.replace(interrupted, consent=consent),
            load_inventory(tmp_path, service_cidr=cidr),
            None,
        )
    assert "--allow-pod-restarts" in raised.value.hint


@pytest.mark.parametrize(
    "command", [lambda: rollback.rollback(yes=True), lambda: rotate.rotate("all")], ids=["rollback", "rotate"]
)
def test_commands_stop_before_they_change_anything(tmp_path, interrupted, monkeypatch, command) -> None:
    inventory = load_inventory(tmp_path, service_cidr=NEW)
    monkeypatch.setattr(common, "open_cluster", lambda _: (inventory, interrupted.state))
    monkeypatch.setattr(common, "require_converged", lambda *_: None)
    monkeypatch.setattr(remote_state, "control_plane_machines", lambda *_: ())  # They do not exist.
    monkeypatch.setattr(preflight, "run", None)
    with pytest.raises(errors.StateError, match="is not finished"):
        command()
    assert {path.name for path in interrupted.state.root.iterdir()} == {"lock", "migration.json"}


def test_restore_can_install_machines_during_a_migration(tmp_path, interrupted) -> None:
    wanted = load_inventory(tmp_path, service_cidr=OLD)
    inventory = schedule.current_inventory(record.read(interrupted.state), wanted)
    assert list(map(str, up.run(interrupted, inventory, ())[Machines].inventory.service_cidrs)) == [OLD, NEW]


def test_follow_ups_are_reported_if_the_last_rollout_fails(tmp_path, interrupted, monkeypatch) -> None:
    def fail(context):
        raise errors.VerifyError("an add-on is broken")

    record.write(interrupted.state, record.Record(changes=(API,), step="remove"))
    monkeypatch.setattr(migration, "_run_step", lambda *_: None)
    monkeypatch.setattr(migration, "_back_up", lambda *_: None)
    output = io.StringIO()
    context = msgspec.structs.replace(interrupted, reporter=progress.PlainReporter(output))
    with pytest.raises(errors.VerifyError):
        migration.run(context, load_inventory(tmp_path), None, (Action("verify", fail),))
    assert "--server=https://10.88.0.9:6443" in output.getvalue()


@pytest.mark.parametrize("is_recorded", [True, False], ids=["fails", "lacks-the-flag"])
def test_follow_ups_are_reported_if_a_later_change_stops(
    tmp_path, interrupted, monkeypatch, is_recorded
) -> None:
    def run_step(context, inventory, scheduled, downtime):
        if scheduled.change == SERVICES:
            raise errors.VerifyError("a machine is down")

    changes = (API, SERVICES) if is_recorded else (API,)
    record.write(interrupted.state, record.Record(changes=changes, step="remove"))
    monkeypatch.setattr(migration, "_run_step", run_step)
    monkeypatch.setattr(migration, "_back_up", lambda *_: None)
    find_change_of_services(monkeypatch)
    output = io.StringIO()
    context = msgspec.structs.replace(interrupted, reporter=progress.PlainReporter(output), consent=STARTED)
    inventory = load_inventory(tmp_path, service_cidr=NEW)
    stages = tuple(stage for stage in up.STEPS if stage.name in ("preflight", "verify"))
    with pytest.raises(errors.KubeforgeError, match="is down" if is_recorded else "restarts pods"):
        migration.run(context, inventory, None, stages)
    assert output.getvalue().count("--server=https://10.88.0.9:6443") == 1


def test_restore_rewinds_to_the_start_of_the_phase(tmp_path) -> None:
    wanted = load_inventory(tmp_path, service_cidr=NEW)
    for step, rewound in (("add", "add"), ("restart", "move"), ("remove", "remove")):
        assert schedule.rewind(record.Record(changes=(SERVICES,), step=step), wanted).step == rewound


def test_every_step_has_a_backup_that_fits_it(tmp_path, interrupted, monkeypatch) -> None:
    def save(inventory, state, file, progress):
        saved.append((record.read(state).step, file.name.partition("-")[0]))

    saved, wanted = [], load_inventory(tmp_path, network={"plugin": "calico"})
    change = interface.Change(
        kind="network.plugin", old={"network.plugin": "flannel"}, new={"network.plugin": "calico"}
    )
    record.write(interrupted.state, record.Record(changes=(change,), step="prepare"))
    monkeypatch.setattr(migration, "_run_step", lambda *_: None)
    monkeypatch.setattr(migration.datastore, "save", save)
    monkeypatch.setattr(
        migration.control_plane_replacement,
        "run",
        lambda context, inventory, *_, **__: up.run(context, inventory, ()),
    )
    migration.run(msgspec.structs.replace(interrupted, consent=ANY), wanted, None)
    assert saved == [("connect", "during"), ("switch", "during"), ("remove", "after")]


def test_new_admin_host_uses_the_address_that_the_machines_have(tmp_path) -> None:
    state, now = states.ClusterState(tmp_path / "state"), datetime.datetime.now(datetime.UTC)
    pki.run(load_inventory(tmp_path), state, now)
    for path in (state.super_admin_kubeconfig, state.root / "admin.conf"):
        path.unlink()
    state.revision_file.touch()
    remote_state.update_local_state(load_inventory(tmp_path, api={"vip": "10.88.0.8"}), state, (), now)
    assert "server: https://10.88.0.9:6443" in state.super_admin_kubeconfig.read_text()


def test_limit_is_refused(tmp_path, interrupted) -> None:
    context = Context(
        state=interrupted.state,
        reporter=interrupted.reporter,
        consent=ANY,
        now=interrupted.now,
        scope=selection.Scope(limit=frozenset({"w1"})),
    )
    with pytest.raises(errors.UsageError, match="several rollouts"):
        migration.run(context, load_inventory(tmp_path, service_cidr=NEW), None)


def test_add_ons_are_applied_before_a_migration_starts(tmp_path, monkeypatch) -> None:
    inventory, runs = load_inventory(tmp_path, service_cidr=NEW), []

    def run(context, variant, load, stages=up.STEPS, **options):
        runs.append((str(variant.settings.service_cidr), stages[-1].name))
        if runs[1:]:
            raise InterruptedError
        return up.run(context, variant, tuple(it for it in stages if it.name != "provision"), **options)

    monkeypatch.setattr(migration.control_plane_replacement, "run", run)
    find_change_of_services(monkeypatch)
    state, now = states.ClusterState(tmp_path / "state"), datetime.datetime.now(datetime.UTC)
    context = Context(state=state, reporter=progress.SilentReporter(), now=now, consent=ANY)
    with pytest.raises(InterruptedError):
        migration.run(context, inventory, lambda: inventory)
    assert runs[1] == (OLD, "backup")
