"""A machine records its files, and removes those that are no longer wanted. systemd is simulated."""

import base64
import getpass
import grp
import os
import pwd
from types import SimpleNamespace

import pytest
import yaml
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    files,
    health,
    kernel,
    managed_files,
    network_cleanup,
    ownership,
    prune,
    purge,
    reset,
    role_records,
    systemd,
    undo,
    users,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge import resources
from kubeforge.converge import variables

OURS = "# Written by KubeForge\n"


class Machine:
    def __init__(self, root):
        self.root, self.calls = root, []
        self.features = {
            "kubelet": {"role": "kubelet", "units": ["kubelet"], "removable": False},
            "gateway": {
                "role": "gateway",
                "units": ["gateway"],
                "removable": True,
                "files": [f"{root}/etc/gateway.conf"],
                "paths": [f"{root}/var/gateway"],
            },
            "announcer": {"role": "kubelet", "units": ["announcer"], "removable": True},
            "haproxy": {"role": "haproxy", "units": ["haproxy"], "removable": True},
        }

    def create(self, name, text=OURS):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def apply(self, role, *names, task="Configure", check=False, step="", absent=()):
        entries = [
            {
                "dest": f"{self.root}/{name}",
                "content": base64.b64encode(OURS.encode()),
                "mode": "644",
                "owner": getpass.getuser(),
                "group": grp.getgrgid(os.getegid()).gr_name,
                "secret": False,
                "shared": True,
            }
            for name in names
        ]
        absent = [f"{self.root}/{name}" for name in absent]
        params = {"files": entries, "directories": [], "absent": absent, "tidy": [], "owner": [role, task]}
        return files.run(params | {"rollout": {"step": step} if step else None}, check)

    def prune(self, *wanted, held=False, check=False, volumes="", **options):
        params = {"features": self.features, "wanted": wanted, "held": held, "volume_directory": volumes}
        return prune.run(params | options, check)

    def files(self):
        paths = (path.relative_to(self.root) for path in self.root.rglob("*") if path.is_file())
        return {str(path) for path in paths if path.parts[0] not in ("records", "undo", "undo.lock")}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    result = Machine(tmp_path)
    (tmp_path / "systemd/system").mkdir(parents=True)
    records = f"{tmp_path}/records"
    monkeypatch.setattr(command, "UNITS", f"{tmp_path}/systemd/system")
    monkeypatch.setattr(role_records, "ROOT", f"{records}/roles")
    monkeypatch.setattr(undo, "ROOT", f"{tmp_path}/undo")
    monkeypatch.setattr(managed_files, "ROOT", records)
    for function in (managed_files.back_up_original_file, managed_files.preexisting_running_services):
        monkeypatch.setattr(function, "__defaults__", (records,))
    monkeypatch.setattr(systemd, "LINKS", f"{tmp_path}/systemd/system/*.wants")
    monkeypatch.setattr(purge, "recorded", list)
    monkeypatch.setattr(systemd, "show", lambda name: {"LoadState": "loaded"})
    monkeypatch.setattr(health, "is_working", lambda name, rollout: True)
    monkeypatch.setattr(
        systemd, "systemctl", lambda *words, timeout=0: result.calls.append(" ".join(words)) or ""
    )
    return result


def test_file_that_a_task_no_longer_writes_is_removed_unless_another_role_has_it(machine):
    machine.apply("kubelet", "etc/ca.crt", "etc/old.conf", "etc/kept.conf")
    machine.apply("gateway", "etc/ca.crt")
    machine.create("etc/theirs.conf")
    assert machine.apply("kubelet", "etc/kept.conf", check=True)["changed"]
    assert "etc/old.conf" in machine.files()
    assert machine.apply("kubelet", "etc/kept.conf", task="Renamed")["changed"]
    assert machine.files() == {"etc/ca.crt", "etc/kept.conf", "etc/theirs.conf"}
    machine.create("etc/old.conf", "the administrator's")
    assert not machine.apply("kubelet", "etc/kept.conf")["changed"]


def test_rollout_holds_back_the_removal_of_a_drop_in_and_can_revert_it(machine):
    proxy = {"systemd/system/containerd.service.d/proxy.conf", "etc/proxy.env"}
    machine.apply("containerd", *proxy)
    assert machine.apply("containerd", absent=proxy, step="hold")["held"] == "containerd"
    assert machine.files() == proxy
    assert machine.apply("containerd", absent=proxy, step="apply")["changed"]
    assert not machine.files()
    assert "held" not in machine.apply("containerd", absent=proxy, step="hold")
    undo.restore_files()
    assert machine.files() == proxy


def test_rollout_holds_back_the_removal_of_a_file_and_can_revert_it(machine):
    unit = "systemd/system/kubelet.service"
    machine.apply("kubelet", unit, "etc/policy.yaml")
    assert machine.apply("kubelet", unit, step="hold")["held"] == "kubelet"
    machine.apply("kubelet", unit, step="apply")
    assert machine.files() == {unit}
    undo.restore_files()
    assert machine.files() == {unit, "etc/policy.yaml"}
    assert machine.apply("kubelet", unit)["changed"]


def test_unwanted_role_is_stopped_and_removed_with_its_state_and_directories(machine):
    machine.apply("kubelet", "etc/ca.crt")
    machine.apply("gateway", "etc/ca.crt", "etc/new/key", "systemd/system/gateway.service")
    machine.create("var/gateway/state")
    before = machine.files()
    assert not machine.prune("gateway")["changed"]
    assert "gateway: stop" in machine.prune(check=True)["diff"]["prepared"]
    assert machine.files() == before and not machine.calls
    assert machine.prune()["changed"]
    assert machine.calls[0] == "stop gateway"
    assert machine.files() == {"etc/ca.crt"} and not (machine.root / "etc/new").exists()
    assert not machine.prune()["changed"]


def test_interrupted_removal_is_finished_by_the_next_run(machine, monkeypatch):
    machine.apply("gateway", "etc/key", "systemd/system/gateway.service")
    machine.create("var/gateway/state")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(files.Changes, "give_back", lambda *_: (_ for _ in ()).throw(KeyboardInterrupt))
        machine.prune()
    machine.prune()
    assert machine.files() == set()


def test_role_that_this_release_does_not_have_is_removed(machine):
    machine.apply("retired", "systemd/system/retired.service", "etc/retired.conf")
    machine.prune()
    assert machine.files() == set() and "stop retired" in machine.calls


@pytest.mark.parametrize(("unit_text", "is_removed"), [(OURS, True), ("the administrator's", False)])
def test_without_a_record_only_our_unit_file_proves_that_a_feature_is_ours(machine, unit_text, is_removed):
    machine.create("systemd/system/gateway.service", unit_text)
    machine.create("etc/gateway.conf", "")
    machine.create("var/gateway/state", "")
    assert machine.prune()["changed"] == is_removed
    assert len(machine.files()) == (0 if is_removed else 3)


def test_part_of_a_wanted_role_stays_while_its_service_may_still_use_it(machine):
    machine.apply("kubelet", "systemd/system/kubelet.service", "systemd/system/announcer.service")
    machine.apply("kubelet", "systemd/system/kubelet.service")
    assert not machine.prune(held=True)["changed"]
    machine.prune()
    assert machine.files() == {"systemd/system/kubelet.service"} and "stop announcer" in machine.calls


def test_service_that_ran_before_gets_its_configuration_back(machine):
    machine.create("etc/haproxy.cfg", "the administrator's")
    machine.create("records/services", "haproxy\n")
    machine.apply("haproxy", "etc/haproxy.cfg", "systemd/system/haproxy.service.d/kubeforge.conf")
    machine.prune()
    assert machine.files() == {"etc/haproxy.cfg"}
    assert (machine.root / "etc/haproxy.cfg").read_text() == "the administrator's"
    assert machine.calls[-1] == "start --no-block haproxy"


@pytest.mark.parametrize("wanted", ["", "/srv/other"])
def test_node_storage_cannot_lose_sight_of_its_volumes(machine, wanted):
    machine.create(
        "systemd/system/node-storage.service", f"{OURS}ExecStart=x --path={machine.root}/volumes\n"
    )
    machine.prune(volumes=wanted)
    machine.create("volumes/pvc-1/data")
    machine.prune(volumes=f"{machine.root}/volumes")
    with pytest.raises(Failure, match=r"still has volumes or snapshots \(1\)"):
        machine.prune(volumes=wanted)


@pytest.mark.parametrize(("setting", "is_restored"), [("", True), ("net.example = 1\n", False)])
def test_sysctl_is_restored_unless_the_inventory_sets_it(machine, monkeypatch, setting, is_restored):
    machine.features["loopback"] = {"role": "", "units": [], "removable": True, "sysctls": ["net.example"]}
    machine.create("sysctls", "net.example 0\n")
    machine.create("sysctl.conf", f"{OURS}{setting}")
    machine.create("net.example", "1")
    monkeypatch.setattr(kernel, "ORIGINALS", f"{machine.root}/sysctls")
    monkeypatch.setattr(kernel, "sysctl_path", lambda name: f"{machine.root}/{name}")
    monkeypatch.setattr(prune, "SYSCTL_FILE", f"{machine.root}/sysctl.conf")
    assert machine.prune()["changed"] == is_restored
    assert kernel.read_sysctl("net.example") == ("0" if is_restored else "1")


@pytest.mark.parametrize(("mode", "is_removed"), [("routes", True), ("vxlan", False)])
def test_tunnel_stays_while_the_installed_service_uses_it(machine, monkeypatch, mode, is_removed):
    machine.features = {name: variables._feature_table()[name] for name in ("vxlan", "kube-network")}
    machine.create("systemd/system/kube-network.service", f"{OURS}ExecStart=x --mode={mode}\n")
    machine.create("net/kubeforge.1")
    monkeypatch.setattr(prune, "NET", f"{machine.root}/net")
    assert machine.prune("kube-network", check=True)["changed"] == is_removed
    assert "interface kubeforge.1: removed" in machine.prune(check=True)["diff"]["prepared"]


def test_own_unit_is_stopped_although_the_administrator_also_uses_its_package(machine):
    machine.features["announcer"] |= {"packages": ["bird2"], "configuration": f"{machine.root}/bird.conf"}
    machine.create("bird.conf", "the administrator's")
    machine.create("systemd/system/announcer.service")
    machine.prune()
    assert machine.files() == {"bird.conf"} and "stop announcer" in machine.calls


def test_volumes_are_checked_before_the_role_replaces_the_unit_that_names_their_directory(machine):
    plays = yaml.safe_load(resources.path("playbooks/site.yml").read_text())
    (tasks,) = (play["tasks"] for play in plays if play["hosts"] == "node_storage")
    params = tasks[0]["kubeforge.machine.prune"] | {"volume_directory": "/srv/other", "held": False}
    machine.apply("gateway", "systemd/system/gateway.service")
    machine.create("systemd/system/node-storage.service", f"{OURS}ExecStart=x --path={machine.root}/old\n")
    assert not prune.run(params, False)["changed"] and not machine.calls
    machine.create("old/pvc-1/data")
    with pytest.raises(Failure, match="still has volumes"):
        prune.run(params, False)


@pytest.mark.parametrize("is_configured", [False, True])
def test_reset_removes_the_sockets_of_a_packaged_service_only_if_it_was_configured(
    machine, monkeypatch, is_configured
):
    monkeypatch.setattr(managed_files, "is_configured", lambda name: is_configured)
    feature = machine.features["haproxy"] | {"paths": ["/run/haproxy.pid"]}
    params = {key: [] for key in ("users", "units", "links", "tables", "chains", "paths", "mounts")}
    params |= {"features": {"haproxy": feature}, "wanted": ["haproxy"], "services": {"haproxy": []}}
    assert bool(reset._with_features(params)["paths"]) == is_configured


def test_only_a_plugins_chains_and_the_rules_for_them_are_deleted():
    saved = """*filter
:INPUT DROP [0:0]
:DOCKER - [0:0]
:cali-INPUT - [0:0]
-A INPUT -m comment --comment "cali:Cz_u1IQiXIMmKD4c" -j cali-INPUT
-A INPUT -p tcp --dport 22 -j ACCEPT
-A FORWARD -m comment --comment "cali:S93hcgKJrXEqnTfs" -m mark --mark 0x10000/0x10000 -j ACCEPT
-A cali-INPUT -j DROP
COMMIT
*nat
:DOCKER - [0:0]
COMMIT
"""
    assert network_cleanup.removal_script(saved, ("cali-",)).splitlines() == [
        "*filter",
        '-D INPUT -m comment --comment "cali:Cz_u1IQiXIMmKD4c" -j cali-INPUT',
        '-D FORWARD -m comment --comment "cali:S93hcgKJrXEqnTfs" -m mark --mark 0x10000/0x10000 -j ACCEPT',
        "-F cali-INPUT",
        "-X cali-INPUT",
        "COMMIT",
    ]


def test_old_api_address_serves_until_the_rollout_has_moved_its_clients(machine):
    machine.apply("haproxy", "etc/haproxy.cfg", "systemd/system/haproxy.service.d/kubeforge.conf")
    assert not machine.prune(held=True, used_while_held=["haproxy"])["changed"]
    machine.prune(used_while_held=["haproxy"])
    assert machine.files() == set()


@pytest.mark.parametrize("was_taken", [False, True])
def test_service_gets_another_directory_if_its_usual_one_is_taken(machine, monkeypatch, was_taken):
    monkeypatch.setattr(ownership, "DIRECTORIES", {"gateway": f"{machine.root}/var/gateway"})
    theirs = {"var/gateway/data/customers.db"} if was_taken else set()
    for name in theirs:
        machine.create(name)
    directory = ownership.directory_of("gateway")
    machine.create("systemd/system/gateway.service", f"{OURS}ExecStart=gateway --state-dir={directory}\n")
    assert ownership.directory_of("gateway") == directory
    machine.create(f"{directory}/current/haproxy.cfg")
    assert ownership.directory_of("gateway") == directory
    machine.prune()
    assert machine.files() == theirs


@pytest.mark.parametrize(
    ("existed", "removal"), [(False, "userdel gateway"), (True, "gpasswd --delete gateway kubernetes")]
)
def test_system_user_that_was_there_before_only_leaves_our_group(machine, monkeypatch, existed, removal):
    members, commands = ["kube-apiserver"], []
    monkeypatch.setattr(pwd, "getpwnam", lambda name: SimpleNamespace(pw_name=name, pw_dir="/nonexistent"))
    monkeypatch.setattr(users, "exists", lambda name: existed or name in members)
    monkeypatch.setattr(users, "group_exists", lambda name: True)
    monkeypatch.setattr(users, "list_group_members", lambda group: members)
    monkeypatch.setattr(users, "run_passwd_command", lambda *words: members.append(words[-1]))
    monkeypatch.setattr(prune, "_run", lambda *words: commands.append(" ".join(words)))
    users.run({"group": "kubernetes", "names": ["gateway"]}, False)
    machine.features["gateway"]["user"] = "gateway"
    machine.create("systemd/system/gateway.service")
    machine.prune()
    assert (commands, ownership.existed_before("gateway")) == ([removal], False)
