"""Which member the machine at a new address is. Each machine is an SSH server with its own directory."""

import datetime
import shutil

import msgspec
import pytest

from control_plane.api.node_credentials import Revocation
from kubeforge import errors, progress
from kubeforge.change.step import Context
from kubeforge.commands import plan
from kubeforge.consent import Consent
from kubeforge.converge import firewall, selection
from kubeforge.inventory import load, members
from kubeforge.membership import machine_identity, recognition
from kubeforge.pki import desired_certificates
from kubeforge.pki import issuing as pki
from kubeforge.preflight import facts, kubelet_certificates
from kubeforge.preflight import inspection as preflight
from kubeforge.ssh import client as ssh
from kubeforge.ssh import masters
from kubeforge.state import identity, revocations
from kubeforge.state import local as states
from tests.support.ssh_server import SshServer
from tests.support.steps import run_step

NOW = datetime.datetime.now(datetime.UTC)
INVENTORY = """
all:
  vars: {kubeforge: {name: c, datastore: etcd}}
  children:
    control_plane: {hosts: {c1: {ansible_host: 10.0.0.1}}}
    workers: {hosts: {w1: {ansible_host: 10.0.0.2}, w2: {ansible_host: 10.0.0.3}}}
"""


class Site:
    """An installed cluster. Slot 1 is the address of c1, slots 2 and 3 are the workers', and 4 is free."""

    def __init__(self, directory):
        self.directory, self.state = directory, states.ClusterState(directory / "state")
        (directory / "inventory.yml").write_text(INVENTORY)
        self.template = load.load(directory / "inventory.yml")
        self.servers = {}
        for slot in range(1, 5):
            (directory / str(slot)).mkdir()
            self.servers[slot] = SshServer({}, f"cd {directory / str(slot)}; {{}}")
        inventory = self.inventory(c1=1, w1=2, w2=3)
        self.cluster = identity.ensure_cluster_identity(self.state, "c", NOW)
        pki.run(inventory, self.state, NOW)
        members.record_members(self.state, inventory)
        for slot, machine in enumerate(inventory.machines, 1):
            shutil.copytree(self.state.machines_dir / machine.name, self.disk(slot))
            with ssh.connect(machine, self.state.known_hosts):
                pass

    def disk(self, slot):
        return self.directory / str(slot) / "kubernetes"

    def inventory(self, **slots):
        machines = tuple(
            msgspec.structs.replace(
                self.template.machines[name.startswith("w")],
                name=name,
                address=f"127.0.1.{slot}",
                variables={
                    "ansible_host": "127.0.0.1",
                    "ansible_port": self.servers[slot].port,
                    "ansible_password": "secret",
                },
            )
            for name, slot in slots.items()
        )
        return msgspec.structs.replace(self.template, machines=machines)

    def facts(self, **slots):
        installed = facts.Facts(identity=identity.machine_identity(self.cluster, "", ""))
        new = facts.Facts(time=int(NOW.timestamp()))
        return {name: installed if self.disk(slot).exists() else new for name, slot in slots.items()}

    def recognize(self, **slots):
        recognition.release_host_keys(self.inventory(**slots), self.state)
        return recognition.recognize(self.inventory(**slots), self.state, self.facts(**slots))


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(machine_identity, "DIRECTORY", "kubernetes")
    monkeypatch.setattr(desired_certificates, "kubelet_certificate", lambda inventory: "kubelet.pem")
    site = Site(tmp_path)
    yield site
    masters.close_idle()
    for server in site.servers.values():
        server.close()


@pytest.mark.parametrize(("name", "slot"), [("c1", 1), ("w1", 2)])
def test_machine_with_its_keys_is_recognized_at_a_new_address(site, name, slot):
    site.disk(slot).rename(site.disk(4))
    assert site.recognize(**{"c1": 1, "w1": 2, "w2": 3, name: 4}) == recognition.Recognition()


def test_copy_is_rejected_while_the_original_runs(site):
    shutil.copytree(site.disk(2), site.disk(4))
    with pytest.raises(errors.MachineError, match=r"w1: the machine at 127\.0\.1\.4 is a copy"):
        site.recognize(c1=1, w1=4, w2=3)


def test_machine_cannot_take_another_members_name(site):
    with pytest.raises(errors.MachineError, match=r"w1: the machine at 127\.0\.1\.3 is w2"):
        site.recognize(c1=1, w1=3, w2=2)


@pytest.mark.parametrize(
    ("slots", "advice"),
    [
        ({"c1": 1, "w9": 2}, "to rename it, first run: kubeforge remove w1"),
        ({"w9": 1}, "list it as c1, because the only machine with the cluster's data cannot be renamed"),
        ({"c1": 1, "w1": 2, "w9": 4}, "list it as w1, or reinstall its operating system"),
    ],
)
def test_renamed_machine_is_told_from_a_copy(site, monkeypatch, slots, advice):
    shutil.copytree(site.disk(2), site.disk(4))
    found = site.facts(**slots)
    found["w9"] = msgspec.structs.replace(found["w9"], kubelet_client="w1" if "c1" in slots else "c1")
    monkeypatch.setattr(kubelet_certificates, "node_name", lambda item: item.kubelet_client)
    with pytest.raises(errors.MachineError, match=advice):
        recognition.recognize(site.inventory(**slots), site.state, found)


def test_certificate_without_its_key_proves_nothing(site):
    site.disk(4).mkdir()
    (site.disk(4) / "pki/etcd").mkdir(parents=True)
    shutil.copy(site.disk(1) / "pki/etcd/peer.crt", site.disk(4) / "pki/etcd")
    shutil.copy(site.disk(1) / "pki/etcd/server.key", site.disk(4) / "pki/etcd/peer.key")
    with pytest.raises(errors.MachineError, match="has none of the keys of c1") as raised:
        site.recognize(c1=4, w1=2, w2=3)
    assert "kubeforge remove" not in str(raised.value)


def test_revoked_keys_prove_nothing(site):
    site.disk(2).rename(site.disk(4))
    revocations.add(site.state, {"w1": Revocation(int(NOW.timestamp()) + 1, False)})
    with pytest.raises(errors.MachineError, match=r"has none of the keys of w1.*kubeforge remove w1"):
        site.recognize(c1=1, w1=4, w2=3)


def test_new_machine_at_a_new_address_replaces_the_member(site):
    replaced = frozenset({"w1"})
    assert site.recognize(c1=1, w1=4, w2=3) == recognition.Recognition(
        replaced=replaced, still_running=replaced
    )
    shutil.rmtree(site.disk(2))
    assert site.recognize(c1=1, w1=4, w2=3) == recognition.Recognition(replaced=replaced)


def test_copy_without_a_kubelet_is_rejected_under_a_new_name(site):
    shutil.copytree(site.disk(1) / "pki/etcd", site.disk(4) / "pki/etcd")
    with pytest.raises(errors.MachineError, match=r"w9: the machine at 127\.0\.1\.4 is c1 or a copy"):
        site.recognize(c1=1, w1=2, w2=3, w9=4)


def test_member_without_data_does_not_keep_lost_members_in_the_cluster(site):
    members.record_members(site.state, site.inventory(c1=1, c2=4, w1=2, w2=3))
    recognized = site.recognize(c1=1, w1=2, w2=3)
    assert recognized.lost == {"c2"} and "no data on c1" in recognized.loss
    found = site.facts(c1=1, w1=2, w2=3)
    found["c1"] = msgspec.structs.replace(found["c1"], settings=(facts.FoundFile("etcd", "/var/lib/etcd"),))
    assert not recognition.recognize(site.inventory(c1=1, w1=2, w2=3), site.state, found).lost


def test_members_that_swapped_addresses_are_unpinned_once_and_pinned_again_on_a_revert(site):
    file, swapped = site.state.known_hosts, site.inventory(c1=1, w1=3, w2=2)
    original = file.read_text().splitlines()
    recognition.release_host_keys(swapped, site.state)
    assert [line for line in file.read_text().splitlines() if not line.startswith("#")] == original[:1]
    new_pin = f"{original[1].split()[0]} {original[2].partition(' ')[2]}"
    file.write_text(f"{file.read_text()}{new_pin}\n")
    recognition.release_host_keys(swapped, site.state)
    moved = file.read_text()
    assert new_pin in moved.splitlines()

    recognition.release_host_keys(site.inventory(c1=1, w1=2, w2=3), site.state)
    assert file.read_text().splitlines() == original

    file.write_text(moved)
    members.record_moves(site.state, swapped, ["w1", "w2"])
    recognition.release_host_keys(swapped, site.state)
    assert file.read_text().splitlines() == [original[0], new_pin]


@pytest.mark.parametrize("name", ["c1", "c2"])
def test_data_is_not_given_up_while_its_machine_runs(site, name):
    with pytest.raises(errors.ConfigError, match=r"c1: it still runs at 127\.0\.1\.1"):
        site.recognize(**{name: 4})


@pytest.mark.parametrize("name", ["c1", "c2"])
def test_new_machines_take_over_only_when_asked_and_keep_the_cas(site, name, monkeypatch):
    shutil.rmtree(site.disk(1))
    slots = {name: 4}
    inventory = site.inventory(**slots)
    monkeypatch.setattr(preflight, "run", lambda *_: site.facts(**slots))
    monkeypatch.setattr(firewall, "grouped_lockout_warnings", lambda *_: [])
    context = Context(state=site.state, reporter=progress.SilentReporter(), now=NOW)
    with pytest.raises(errors.StateError, match="replaced by new ones"):
        run_step("preflight", context, inventory)
    assert len(members.read(site.state)) == 3

    ca = (site.state.pki_dir / "ca.crt").read_text()
    context = msgspec.structs.replace(context, consent=Consent(empty_datastore=True))
    limited = msgspec.structs.replace(context, scope=selection.Scope(limit=frozenset({name})))
    with pytest.raises(errors.UsageError, match="--limit cannot be used"):
        run_step("preflight", limited, inventory)
    assert len(members.read(site.state)) == 3
    run_step("preflight", context, inventory)
    pki.run(inventory, site.state, NOW)
    assert not members.read(site.state) and (site.state.pki_dir / "ca.crt").read_text() == ca
    pinned = [line.split()[0] for line in site.state.known_hosts.read_text().splitlines()]
    assert f"[127.0.0.1]:{site.servers[2].port}" not in pinned
    old_worker = site.inventory(w1=2).machines[0]
    assert not machine_identity.read_proof(inventory, old_worker, site.state).names


def test_plan_names_the_real_file_of_a_changed_host_key(site):
    first, second, _ = site.state.known_hosts.read_text().splitlines()
    site.state.known_hosts.write_text(f"{first.split()[0]} {second.partition(' ')[2]}\n")
    with pytest.raises(errors.MachineError) as raised, plan.temporary_copy(site.state) as copy:
        preflight.run(site.inventory(c1=1), copy.known_hosts, lambda machine, text: None)
    assert raised.value.hint.endswith(f"remove its line from {site.state.known_hosts}")
