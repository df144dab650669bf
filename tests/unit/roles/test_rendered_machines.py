"""Rules that hold on every rendered machine, so that they also apply to a new role or flag."""

import functools
import importlib
import re

import pytest

from control_plane.component_base import kubelet_configuration
from control_plane.node.kube_proxy import config as proxy_config
from control_plane.scheduler import config as scheduler_config
from kubeforge import resources
from kubeforge.config import component_flags
from kubeforge.converge import role_inputs
from kubeforge.inventory.features import table as features
from kubeforge.software.base_tree import contents
from kubeforge.software.bundle import release
from tests.unit.roles import clusters
from tests.unit.roles.machine import UNIT_DIRECTORY, load_yaml
from tests.unit.roles.renderer import ROOT

VENV = "/opt/kubeforge/venv"
FLAG_MODULES = {
    "cloud-controller-manager": "cloud_controller_manager.options",
    "cluster-backup": "services.backup.__main__",
    "cluster-dns": "services.cluster_dns.__main__",
    "companion-controllers": "controller_manager.companion.__main__",
    "gateway": "node.gateway.__main__",
    "kube-network": "node.network.__main__",
    "log-shipper": "node.log_shipper.__main__",
    "metrics-relay": "node.metrics_relay.__main__",
    "metrics-server": "services.metrics_server.__main__",
    "node-storage": "node.storage.__main__",
}
#: The paths in flags that a module, systemd or a service creates, or that may be missing.
NOT_WRITTEN_BY_ROLES = re.compile(
    r"/run/.*|/var/log/kube-apiserver.*|/var/lib/kubeforge-gateway|/var/backups/kubeforge|/opt/cni/bin"
    rf"|{VENV}/bin|.*/bootstrap-kubelet.conf|.*/backup-keys.vault|/var/lib/kubeforge/cluster-backup"
)
#: The files whose age restarts no service: one is read only to join, and the other changes with its key.
NOT_IN_READS = re.compile(r".*/(bootstrap-kubelet.conf|metrics-server.crt)")
CREDENTIALS = re.compile(
    r"PRIVATE KEY|client-key-data|token:|secret:|password\W+ \"|secret_key|\"token\"|hooks\.example|://\w+:\w+@"
)
PRIVILEGES = {"NoNewPrivileges", "RestrictRealtime", "LockPersonality"}
NAMESPACES = {"RestrictNamespaces", "SystemCallArchitectures"}
HOST = {"ProtectSystem", "ProtectHome", "ProtectClock", "ProtectKernelLogs", "PrivateTmp"}
NETWORK_SERVICE = (
    PRIVILEGES | NAMESPACES | HOST | {"ProtectHostname", "ProtectControlGroups", "RestrictSUIDSGID"}
)
ROOT_SERVICE = NETWORK_SERVICE | {"ProtectKernelModules", "ProtectKernelTunables", "PrivateDevices"}
ROOT_SERVICE |= {"SystemCallFilter", "RestrictAddressFamilies", "UMask"}
#: The units that do not keep running.
JOBS = {"kubeforge-firewall", "cluster-backup", "cluster-backup.timer", "kubeforge-volume-store"}
JOBS |= {"kubeforge-volume-store.socket", "kubeforge-volume-backup", "kubeforge-volume-backup.timer"}
JOBS |= {"kubeforge-backup-proof", "kubeforge-volume-proof", "kubeforge-volume-proof.timer"}
JOBS |= {"kubeforge-notifier", "kubeforge-notifier.timer"}
#: The protections and capabilities of each unit that runs as root. All others have every protection.
ROOT_UNITS = {
    "kubelet": ({"RestrictRealtime", "LockPersonality", "SystemCallArchitectures"}, None),
    "kube-proxy": (NETWORK_SERVICE, "NET_ADMIN NET_RAW SYS_RESOURCE DAC_OVERRIDE NET_BIND_SERVICE"),
    "kube-network": (NETWORK_SERVICE, "NET_ADMIN NET_RAW SYS_MODULE DAC_OVERRIDE"),
    "kube-network-bird": (NETWORK_SERVICE, "NET_ADMIN NET_BIND_SERVICE NET_RAW"),
    "kube-network-keepalived": (
        NETWORK_SERVICE,
        "NET_ADMIN NET_RAW NET_BROADCAST KILL SYS_NICE SETUID SETGID",
    ),
    "log-shipper": (ROOT_SERVICE, "DAC_READ_SEARCH FOWNER"),
    "node-storage": (
        PRIVILEGES | NAMESPACES | {"UMask", "RestrictAddressFamilies"},
        "SYS_ADMIN DAC_OVERRIDE FOWNER CHOWN FSETID MKNOD SETFCAP",
    ),
    "haproxy": (
        PRIVILEGES | HOST | {"RestrictNamespaces", "ProtectKernelModules", "ProtectKernelTunables"},
        "NET_BIND_SERVICE NET_ADMIN SETUID SETGID SYS_CHROOT CHOWN FOWNER DAC_OVERRIDE KILL SYS_RESOURCE",
    ),
    "keepalived": (PRIVILEGES | HOST | {"ProtectKernelModules"}, None),
    "kubeforge-renewal": ({"NoNewPrivileges", "PrivateTmp", "ProtectHome", "ProtectSystem"}, None),
    **dict.fromkeys(("containerd", *JOBS), (set(), None)),
    "kubeforge-volume-backup": ({"NoNewPrivileges", "UMask"}, None),
    "kubeforge-volume-store": ({"NoNewPrivileges", "UMask", "PrivateTmp"}, "DAC_OVERRIDE"),
}
PROTECTION_VALUES = {
    "ProtectSystem": "strict",
    "SystemCallArchitectures": "native",
    "SystemCallFilter": "@system-service",
    "RestrictAddressFamilies": "AF_INET AF_INET6 AF_UNIX( AF_NETLINK)?",
    "UMask": "0077",
}


@pytest.fixture(params=clusters.MACHINES)
def machine(request, machines):
    return machines[request.param]


@functools.cache
def flag_set(unit):
    return (
        component_flags.TABLES.get(unit)
        or importlib.import_module(f"control_plane.{FLAG_MODULES[unit]}").FLAG_SET
    )


def started_units(machine):
    calls = (call for call in machine.calls if call["module"] == "unit")
    return {call["arguments"]["name"]: call for call in calls if call["arguments"]["state"] == "started"}


def paths_in_flags(machine, unit):
    return [match[1] for word in machine.command(unit) if (match := re.fullmatch(r"--[\w-]+=(/.*)", word))]


def test_roles_are_those_of_this_checkout():
    assert resources.path("roles") == ROOT / "roles"


def test_services_accept_their_flags(machine):
    for unit in machine.units.keys() & {*component_flags.TABLES, *FLAG_MODULES}:
        program, *flags = machine.command(unit)
        values = flag_set(unit).parse(flags)
        if program != f"{VENV}/bin/{unit}":
            assert re.fullmatch(f"/opt/kubeforge/software/{unit}-1.37.0/{unit}", program)
            assert [
                name for name in values.explicitly_set if flag_set(unit).flags[name].group == "KubeForge"
            ] == []
        assert [flag for flag in flags if flag.endswith(("=", "=None", "=True", "=False"))] == []
        if unit in FLAG_MODULES and "kubeconfig" in values and unit not in ("cluster-backup", "log-shipper"):
            name = "controller-manager" if unit == "companion-controllers" else unit
            assert values["kubeconfig"] == f"/etc/kubernetes/{name}.conf"


def test_services_accept_their_configuration_files(machine, tmp_path):
    for unit, load in (
        ("kube-scheduler", scheduler_config.load_configuration),
        ("kube-proxy", proxy_config.build_settings),
    ):
        if unit in machine.units:
            (tmp_path / unit).write_text(machine.files[f"/etc/kubernetes/{unit}.yaml"]["content"])
            load(flag_set(unit).parse([*machine.command(unit)[1:], f"--config={tmp_path / unit}"]))
    if "kubelet" in machine.units:
        document = load_yaml(machine.files["/var/lib/kubelet/config.yaml"]["content"])
        assert (document.pop("apiVersion"), document.pop("kind")) == (
            "kubelet.config.k8s.io/v1beta1",
            "KubeletConfiguration",
        )
        kubelet_configuration.read(document)


def test_every_path_in_a_flag_exists_and_its_service_may_read_it(machine):
    directories = {entry["path"] for call in machine.arguments_of("files") for entry in call["directories"]}
    for unit in machine.units:
        user = machine.setting(unit, "User")
        for path in paths_in_flags(machine, unit):
            if file := machine.files.get(path):
                assert not user or file["mode"] == "0644" or file["owner"] == user, (unit, path)
            else:
                assert path in directories or NOT_WRITTEN_BY_ROLES.fullmatch(path), (unit, path)


def test_credentials_are_private_and_never_shown(machine):
    users = {"root", "etcd", *(name for call in machine.arguments_of("users") for name in call["names"])}
    for path, file in machine.files.items():
        assert file["mode"] in ("0600", "0644", "0755"), path
        assert file["owner"] == file["group"] in users, path
        if CREDENTIALS.search(file["content"]) and not path.endswith(".py"):
            assert (file["mode"], file["secret"]) == ("0600", True), path
        readers = {
            machine.setting(unit, "User") for unit in machine.units if path in paths_in_flags(machine, unit)
        }
        if file["owner"] != "root" and not path.endswith("/scheduler.conf"):
            assert file["owner"] in readers, path
    assert {machine.setting(unit, "User") or "root" for unit in machine.units} <= users


def test_machine_gets_its_own_certificates_and_kubeconfigs_under_their_names(machine):
    for source in (path for path in machine.own_files.rglob("*") if path.is_file()):
        path = f"/etc/kubernetes/{source.relative_to(machine.own_files)}"
        if path == "/etc/kubernetes/pki/ca.crt" and "kubelet" not in machine.units:
            path = "/etc/haproxy/kubernetes-ca.crt"
        elif source.suffix == ".conf" and source.stem in {"kube-proxy", *FLAG_MODULES} - machine.units.keys():
            continue
        assert machine.files[path]["content"] == source.read_text(), path


def test_nothing_is_both_written_and_removed(machine):
    removed = {path for call in machine.arguments_of("files") for path in call["absent"]}
    assert (
        removed
        & {*machine.files, *(path for unit in machine.units for path in paths_in_flags(machine, unit))}
        <= {
            "/etc/kubernetes/bootstrap-kubelet.conf",
            "/etc/kubernetes/pki/backup-keys.vault",
        }
        - machine.files.keys()
    )


def test_machine_runs_the_roles_and_units_of_its_features(machine):
    host = machine.inventory.find_machine(machine.name.partition("/")[2])
    own_features = features.features_on(machine.inventory, host)
    assert {call["role"] for call in machine.calls} - {""} == {feature.role for feature in own_features} - {
        ""
    }
    others = {unit for feature in own_features for unit in feature.other_units}
    assert started_units(machine).keys() - others == set(features.units_on(machine.inventory, host))
    assert machine.units.keys() - others == started_units(machine).keys() - others
    assert machine.arguments_of("ready")[-1]["names"] == features.units_on(machine.inventory, host)
    assert machine.arguments_of("prune")[-1]["wanted"] == [feature.name for feature in own_features]


def test_tasks_have_the_tag_that_selects_their_role(machine):
    assert [call["name"] for call in machine.calls if call["role"] and call["role"] not in call["tags"]] == []
    first, *_, ready, prune = machine.calls
    assert all("always" in call["tags"] for call in (first, ready, prune))
    assert "wait" in ready["tags"] and "wait" in prune["tags"]
    # `throttle` limits a task only if all machines are at that task.
    assert {call["strategy"] for call in machine.calls if call["throttle"] or call is prune} == {"linear"}


def test_service_restarts_when_its_unit_files_or_code_change_and_only_then(machine):
    for unit, call in started_units(machine).items():
        causes, reads = set(call["restarted_by"]), set(call["arguments"]["reads"])
        own_calls = (other for other in machine.calls if other["role"] == call["role"])
        own_files = {file["dest"] for other in own_calls for file in other["arguments"].get("files", ())}
        is_ours = unit in component_flags.TABLES or unit in FLAG_MODULES
        assert causes <= own_files | {"runtime"}, unit
        assert ("runtime" in causes) == (f"{VENV}/pyvenv.cfg" in reads) == is_ours, unit
        # The module compares these two with their units' files by itself.
        if unit not in ("gateway-haproxy", "kubeforge-firewall"):
            assert {path for path in own_files if path.startswith(f"{UNIT_DIRECTORY}/{unit}.")} <= causes, (
                unit
            )
            assert causes, unit
        if is_ours:
            inputs = machine.files.keys() & paths_in_flags(machine, unit)
            inputs |= machine.files.keys() & {f"/etc/kubernetes/{unit}.conf"}
            assert {path for path in inputs - reads if not NOT_IN_READS.fullmatch(path)} == set(), unit


def test_services_always_come_back_and_start_at_boot(machine):
    for unit in machine.units.keys() - JOBS:
        assert (machine.setting(unit, "Restart"), machine.setting(unit, "StartLimitIntervalSec")) == (
            "always",
            "0",
        ), unit
        if unit not in ("containerd", "kubeforge-renewal"):
            assert (machine.setting(unit, "RestartSec"), machine.setting(unit, "OOMScoreAdjust")) == (
                "1",
                "-999",
            ), unit
        if unit in started_units(machine) and machine.command(unit):
            assert machine.setting(unit, "WantedBy") == "multi-user.target", unit


def test_services_are_confined(machine):
    for unit in machine.units:
        needs_port = unit in ("cluster-dns", "gateway-haproxy")
        protections, capabilities = ROOT_UNITS.get(
            unit, (ROOT_SERVICE, "NET_BIND_SERVICE" if needs_port else "")
        )
        values = PROTECTION_VALUES | (
            {"ProtectSystem": "full"} if unit in ("kube-proxy", "kube-network") else {}
        )
        for name in protections:
            assert re.fullmatch(values.get(name, "yes"), machine.setting(unit, name)), (unit, name)
        if capabilities is not None:
            expected = " ".join(f"CAP_{name}" for name in capabilities.split())
            assert f"CapabilityBoundingSet={expected}" in machine.units[unit], unit
        user = machine.setting(unit, "User")
        assert (user == "") == (unit in ROOT_UNITS) and user != "root", unit
        if user:
            assert machine.setting(unit, "Group") == user
            assert machine.setting(unit, "AmbientCapabilities") == machine.setting(
                unit, "CapabilityBoundingSet"
            )
            assert "ProtectProc=invisible" in machine.units[unit]


def test_machine_records_its_files_except_during_an_adoption(machine):
    for call in (call for call in machine.calls if call["module"] == "files"):
        expected = [] if machine.name.startswith("adopted/") else [call["role"], call["name"]]
        assert call["arguments"]["owner"] == expected
    assert machine.arguments_of("ready")[-1]["release"] == release.release_name()


def test_backup_timer_changes_with_its_service(machines):
    """Only the timer is started, so only its file can show that the service has to be reloaded."""
    digests = {
        machines[name].setting("cluster-backup.timer", "X-Service") for name in ("ha/cp2", "single/cp1")
    }
    assert len(digests) == 2


def test_every_generated_variable_is_read(machines):
    generated = {name for machine in clusters.MACHINES for name in machines[machine].variables}
    read = set().union(*role_inputs.role_variable_dependencies().values())
    collection = ROOT / "playbooks/collections/ansible_collections/kubeforge/machine"
    for path in (*(ROOT / "playbooks").glob("*.yml"), *collection.glob("plugins/action/*.py")):
        read |= set(re.findall(r"\w+", path.read_text()))
    read.add("kubeforge_component_flags")  # The dependencies name each of its keys instead.
    # No role reads these two, but users can run their own playbooks on the generated inventory.
    read |= {"kubeforge_api_host", "kubeforge_zone"}
    assert {name for name in generated - read if not name.startswith("ansible_")} == set()


def test_every_variable_that_group_vars_names_is_defined(machines):
    """A misspelled name with a default would be ignored without an error."""
    text = (ROOT / "playbooks/group_vars/all.yml").read_text()
    derived = load_yaml(text).keys()
    generated = {name for machine in clusters.MACHINES for name in machines[machine].variables}
    assert set(re.findall(r"\bkubeforge_\w+", text)) - generated - derived == {"kubeforge_machine"}
    specs = [load_yaml(path.read_text()) for path in ROOT.glob("roles/*/meta/argument_specs.yml")]
    options = {name for spec in specs for name in spec["argument_specs"]["main"]["options"]}
    assert {name for name in derived if not name.startswith("kubeforge_")} - options == set()


def test_machine_with_the_bundled_packages_needs_none_from_apt(machines):
    names = {
        name for arguments in machines["bundled/cp1"].arguments_of("packages") for name in arguments["names"]
    }
    assert {"haproxy", "ipvsadm", "lvm2"} < names <= {*contents.REPLACED_PACKAGES, *contents.HOST_PACKAGES}
