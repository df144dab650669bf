"""What `status` reports and recommends. The machines' and the API's responses are given."""

import datetime
from pathlib import Path

import msgspec
import pytest

from control_plane.api import meta
from control_plane.api.errors import StatusError
from control_plane.client import rest
from control_plane.client.config import ClientConfig
from kubeforge import api_session, errors
from kubeforge.backups import etcd_health
from kubeforge.converge import programs
from kubeforge.health import last_failure, pod_paths, service_health, verify
from kubeforge.inventory import applied, load
from kubeforge.pki import expiry_report
from kubeforge.preflight import datastore_state, missing_mounts
from kubeforge.state import local as states
from kubeforge.status import cluster_objects, cluster_status, machine_status
from kubeforge.volumes import listing, usage
from tests.support import volume_copies
from tests.unit.kubeforge.inventories import host_group_yaml, write

NOW = datetime.datetime(2030, 1, 2, tzinfo=datetime.UTC)
YESTERDAY = NOW - datetime.timedelta(days=1)
NAMES = ("cp1", "cp2", "cp3")
NO_QUORUM = etcd_health.Report(has_data=True)


class Cluster:
    def __init__(self, directory: Path) -> None:
        groups = host_group_yaml("control_plane", "10.9.0.11", "10.9.0.12", "10.9.0.13")
        self.inventory = load.load(write(directory, "api: {vip: 10.9.0.10}", groups))
        self.state = states.ClusterState(directory / "state")
        healthy = machine_status.MachineStatus(release="2", etcd=etcd_health.Report(has_quorum=True))
        self.machines = dict.fromkeys(NAMES, healthy)
        self.services = dict.fromkeys(NAMES, service_health.Report())
        self.conditions = [{"type": "Ready", "status": "True"}]
        self.has_api = True
        self.pods: list[meta.Object] = []
        self.pvs: list[meta.Object] = []

    async def ask(self, *_: object) -> cluster_status.ApiStatus:
        if not self.has_api:
            raise rest.Unavailable("refused")
        nodes = [{"metadata": {"name": name}, "status": {"conditions": self.conditions}} for name in NAMES]
        objects = cluster_objects.Objects(nodes=nodes, pods=self.pods, pvs=self.pvs)
        return cluster_status.ApiStatus(
            nodes=tuple(map(verify.node_info, nodes)), objects=objects, volumes=listing.Objects(self.pvs)
        )

    def lose_quorum(self, *expiries: expiry_report.Expiry) -> None:
        self.has_api = False
        self.machines = dict.fromkeys(NAMES, machine_status.MachineStatus(etcd=NO_QUORUM))
        self.machines["cp1"] = machine_status.MachineStatus(etcd=NO_QUORUM, endings=expiries)

    def findings(self) -> list[dict]:
        status = cluster_status.collect_status(self.inventory, self.state, NOW)
        return cluster_status.status_document(status, NOW)["findings"]

    def status(self) -> tuple[bool, str]:
        document = cluster_status.status_document(
            cluster_status.collect_status(self.inventory, self.state, NOW), NOW
        )
        return document["healthy"], "\n".join([*document["problems"], *document["warnings"]])


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster(tmp_path)
    monkeypatch.setattr(cluster_status, "_ask", cluster.ask)
    monkeypatch.setattr(api_session, "connect", lambda *_: api_session.Client(ClientConfig(server="")))
    monkeypatch.setattr(machine_status, "read", lambda _, machine, __: cluster.machines[machine.name])
    monkeypatch.setattr(service_health, "read", lambda _, machine, __: cluster.services[machine.name])
    return cluster


def test_running_but_broken_service_makes_cluster_unhealthy(cluster: Cluster) -> None:
    assert cluster.status()[0]
    broken = service_health.Service(problem="it cannot use the Lease", uptime=600)
    cluster.services["cp2"] = service_health.Report(services={"kube-scheduler": broken})
    healthy, text = cluster.status()
    assert not healthy
    assert "kube-scheduler on cp2 does not work: it cannot use the Lease. See `kubeforge logs -m cp2" in text


@pytest.mark.parametrize(("slowdown", "is_healthy"), [(1.0, False), (5.0, True)])
def test_status_waits_longer_for_starting_service_on_slow_machine(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, slowdown: float, is_healthy: bool
) -> None:
    starting = service_health.Service(problem="it has not programmed any Services", uptime=90)
    reports = {"cp2": service_health.Report(services={"kube-proxy": starting}, slowdown=slowdown)}
    monkeypatch.setattr(
        service_health, "read", lambda _, machine, __: reports.pop(machine.name, service_health.Report())
    )
    assert cluster.status()[0] is is_healthy


def test_dead_feature_makes_cluster_unhealthy_unless_it_is_a_pending_edit(
    cluster: Cluster, tmp_path: Path
) -> None:
    applied.begin(cluster.state, cluster.inventory)
    cluster.services["cp2"] = service_health.Report(features={"api-address": "no response"})
    healthy, text = cluster.status()
    assert not healthy and 'On cp2 the check "the API answers at its address" fails: no response' in text
    groups = host_group_yaml("control_plane", "10.9.0.11", "10.9.0.12", "10.9.0.13")
    cluster.inventory = load.load(write(tmp_path, "api: {vip: 10.9.0.9}", groups))
    assert cluster.status()[0]


def test_node_pressure_makes_the_cluster_unhealthy(cluster: Cluster) -> None:
    cluster.conditions.append({"type": "DiskPressure", "status": "True"})
    healthy, text = cluster.status()
    assert not healthy and "cp1 has DiskPressure" in text


def test_status_names_expired_certificates_and_recommends_up(cluster: Cluster) -> None:
    cluster.lose_quorum(expiry_report.Expiry(YESTERDAY, "/etc/kubernetes/pki/etcd/peer.crt on cp1"))
    _, text = cluster.status()
    assert "/etc/kubernetes/pki/etcd/peer.crt on cp1 (2030-01-01). Renew them with: kubeforge up" in text
    assert "recover-etcd" not in text and "quorum" not in text


def test_status_names_an_expired_ca_and_recommends_up(cluster: Cluster) -> None:
    cluster.lose_quorum(
        expiry_report.Expiry(YESTERDAY, "/etc/kubernetes/pki/etcd/ca.crt on cp1", authority=True)
    )
    _, text = cluster.status()
    assert "A CA has expired" in text and "Sign it again with: kubeforge up" in text


def test_status_names_certificates_that_are_not_valid_yet(cluster: Cluster) -> None:
    start = YESTERDAY.replace(year=2035)
    path = "/etc/kubernetes/pki/etcd/peer.crt on cp1"
    cluster.lose_quorum(expiry_report.Expiry(start.replace(year=2036), path, starts=start))
    _, text = cluster.status()
    assert f"not valid yet: {path} (2035-01-01)" in text and "recover-etcd" not in text


def test_recover_etcd_is_not_recommended_while_most_members_have_data(cluster: Cluster) -> None:
    cluster.lose_quorum()
    _, text = cluster.status()
    assert "lost quorum, although most members have their data" in text and "recover-etcd" not in text


def test_full_etcd_disk_is_reported_before_etcd_stops(cluster: Cluster) -> None:
    cluster.services["cp3"] = service_health.Report(etcd_disk="the disk of /var/lib/etcd is full")
    healthy, text = cluster.status()
    assert not healthy and "etcd on cp3 cannot write: the disk of /var/lib/etcd is full" in text


def test_rollout_that_another_admin_host_left_unfinished_is_reported(cluster: Cluster) -> None:
    cluster.services["cp2"] = service_health.Report(half_changed=True)
    cluster.machines["cp3"] = msgspec.structs.replace(cluster.machines["cp3"], release="1")
    _, text = cluster.status()
    assert "was interrupted on cp2" in text and "different releases (1, 2)" in text


def test_keys_that_release_0_6_left_in_a_rotation_are_reported(cluster: Cluster) -> None:
    states.write_atomic(cluster.state.pki_dir / "encryption.key", "first\nsecond key2\n")
    healthy, text = cluster.status()
    assert healthy and "kubeforge rotate encryption" in text
    states.write_atomic(cluster.state.pki_dir / "ca-next.pem", "")
    healthy, text = cluster.status()
    assert not healthy and "Continue it with: kubeforge rotate ca" in text


def test_error_for_an_unready_api_server_names_only_the_failed_checks() -> None:
    body = "[+]ping ok\n[-]room-in-datastore failed: reason withheld\n[+]shutdown ok\nreadyz check failed"
    reason = api_session.failure_reason(StatusError(500, "", body))
    assert reason.startswith("these health checks fail: room-in-datastore; etcd is over its quota")


@pytest.mark.parametrize(("node", "unit"), [("", "kube-scheduler"), ("w2", "kubelet -m w2")])
def test_pending_verify_pod_hint_names_responsible_service(node: str, unit: str) -> None:
    pod = {"spec": {"nodeName": node}, "status": {"phase": "Pending"}}
    assert verify.stuck_pod_hint([pod], "w1") == f"see: kubeforge logs -u {unit}"


def test_a_damaged_etcd_member_is_rejoined_or_restored_but_never_recovered_from(cluster: Cluster) -> None:
    damaged = machine_status.MachineStatus(etcd=etcd_health.parse(["etcd-data=yes", "etcd-damaged=yes"]))
    cluster.machines["cp3"] = damaged
    assert (
        "without cp3, which has damaged or outdated etcd data. Rejoin it with: kubeforge up"
        in cluster.status()[1]
    )
    cluster.lose_quorum()
    cluster.machines |= {"cp2": damaged, "cp3": damaged}
    assert "kubeforge recover-etcd" in cluster.status()[1]
    assert etcd_health.choose_survivor({name: item.etcd for name, item in cluster.machines.items()}) == "cp1"
    cluster.machines["cp1"] = damaged
    assert "kubeforge restore FILE" in cluster.status()[1] and "recover-etcd" not in cluster.status()[1]


@pytest.mark.parametrize("state", datastore_state.State)
def test_a_problem_of_the_datastore_replaces_its_symptoms(cluster: Cluster, state) -> None:
    cluster.machines["cp1"] = msgspec.structs.replace(cluster.machines["cp1"], datastore=state)
    failing = service_health.Service(problem="/readyz returns 500, failed checks: etcd", uptime=600)
    cluster.services["cp1"] = service_health.Report(services={"kube-apiserver": failing})
    healthy, text = cluster.status()
    assert not healthy and f"The datastore of cp1 {state.value}" in text and "etcd" not in text


def test_failed_verification_counts_until_one_of_the_same_machines_passes(cluster: Cluster) -> None:
    whole = cluster.inventory
    part = msgspec.structs.replace(whole, machines=whole.machines[:2])
    for checked in (whole, part):
        with pytest.raises(errors.VerifyError), last_failure.recording(cluster.state, whole, checked):
            raise errors.VerifyError("the cluster is up, but DNS fails\nand more")
    with last_failure.recording(cluster.state, whole, part):
        pass
    healthy, text = cluster.status()
    assert not healthy and "The last verification failed: DNS fails. Repeat it with: kubeforge up" in text
    with last_failure.recording(cluster.state, part, part):  # The third machine was removed.
        pass
    assert cluster.status()[0]


def test_external_names_that_only_warn_in_up_make_the_cluster_unhealthy(cluster: Cluster) -> None:
    cluster.services["cp2"] = service_health.Report(features={"external-names": "no name server works"})
    healthy, text = cluster.status()
    assert not healthy and "no name server works" in text


@pytest.mark.parametrize("count", [1, 2, 8, 9, 16, 100])
def test_every_node_of_a_cluster_is_a_target_of_the_pod_traffic_check(count: int) -> None:
    names = [f"n{number}" for number in range(count)]
    paths = pod_paths.paths(names)
    assert {name for targets in paths.values() for name in targets} == set(names if count > 1 else ())
    assert all(source not in targets and len(targets) <= 8 for source, targets in paths.items())


def test_no_packets_go_to_a_reported_address_outside_the_nodes_pod_cidr(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(programs, "start", lambda *_: pytest.fail("a machine was asked to send packets"))
    report = service_health.Report(features={"pod-traffic": ""}, pod_address="192.0.2.1", pod_mtu=1500)
    cidrs, reports = dict.fromkeys(NAMES, "10.244.1.0/24"), dict.fromkeys(NAMES, report)
    assert pod_paths.find_problems(cluster.inventory, cluster.state, cidrs, reports) == []


def bound_pv(name: str) -> meta.Object:
    return volume_copies.pv(name, node="cp2") | {"status": {"phase": "Bound"}}


def pod_on_cp2(name: str, *claims: str) -> meta.Object:
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": {"nodeName": "cp2", "volumes": volumes}}


def test_dead_node_names_its_stuck_pods_volumes_last_copies_and_the_restore(cluster, monkeypatch) -> None:
    cluster.conditions = [{"type": "Ready", "status": "Unknown"}]
    cluster.machines["cp2"] = machine_status.MachineStatus(problem="no route to host")
    cluster.pods = [*(pod_on_cp2(f"agent-{number}") for number in range(30)), pod_on_cp2("db-0", "data")]
    cluster.pvs = [bound_pv("data")]
    (volume,) = listing.with_copies(
        cluster.inventory, cluster.state, listing.Objects(cluster.pvs), NOW
    ).volumes
    copied = msgspec.structs.replace(volume, last_copy=listing.summarize(volume_copies.copy()))
    assert "have no copy to restore" in cluster.status()[1] and "volumes restore" not in cluster.status()[1]
    monkeypatch.setattr(listing, "with_copies", lambda *_: listing.Listing((copied,)))
    text = cluster.status()[1]
    assert f"PVC shop/data (stuck: pod db-0; last copy: {copied.last_copy})" in text
    assert "`kubeforge volumes restore --node cp2`" in text and "Affects: pod shop/db-0; " in text
    cluster.machines["cp2"] = machine_status.MachineStatus(down=("kubelet",))
    assert "volumes restore" not in cluster.status()[1], "a machine that responds still has its volumes"


def test_volumes_that_fill_a_disk_are_named_before_the_evictions(cluster, monkeypatch) -> None:
    cluster.pvs = [bound_pv("small"), bound_pv("large")]
    small, large = (pv["spec"]["csi"]["volumeHandle"] for pv in cluster.pvs)
    sizes = {small: 1 << 20, large: 17 << 30}
    monkeypatch.setattr(usage, "measure", lambda _, __, nodes: dict.fromkeys(nodes, sizes))
    disk = usage.parse_disk([f"volume_disk={18 << 20} {3 << 20} 2 shared"])
    cluster.machines["cp2"] = msgspec.structs.replace(cluster.machines["cp2"], volume_disk=disk)
    assert "fill the disk" not in cluster.status()[1]
    cluster.conditions.append({"type": "DiskPressure", "status": "True"})
    worst = cluster.findings()[0]
    assert worst["cause"] == "Local volumes fill the disk of cp2: they use 17.0 GiB, and 3.0 GiB is free."
    assert worst["affects"][0].startswith("PVC shop/large uses 17.0 GiB, and requested ")


def test_missing_mount_replaces_its_symptom_and_an_empty_directory_is_noticed(cluster: Cluster) -> None:
    cluster.pvs, healthy = [bound_pv("data")], cluster.machines["cp2"]
    mounts = missing_mounts.parse(["missing_mount=node-storage /srv/my data", "missing_mount=other /srv"])
    cluster.machines["cp2"] = msgspec.structs.replace(healthy, down=("node-storage",), missing_mounts=mounts)
    cluster.services["cp2"] = service_health.Report(features={"local-volumes": "No such file or directory"})
    (error,) = [item for item in cluster.findings() if item["severity"] == "error"]
    assert error["cause"] == "On cp2, /srv/my data is not mounted, and has the data of node-storage."
    assert error["affects"] == ("PVC shop/data",) and "kubeforge ssh cp2 -- sudo mount " in error["remedy"]
    empty = usage.parse_disk(["volume_disk=0 0 0 own"])
    cluster.machines["cp2"] = msgspec.structs.replace(healthy, volume_disk=empty)
    assert "on cp2 has none of its volumes. If its disk is not mounted" in cluster.status()[1]


def test_stopped_service_comes_first_with_the_command_that_starts_it(cluster: Cluster) -> None:
    cluster.conditions = [{"type": "Ready", "status": "False", "message": "container runtime is down"}]
    cluster.machines["cp2"] = msgspec.structs.replace(cluster.machines["cp2"], down=("containerd",))
    assert "`kubeforge ssh cp2 -- sudo systemctl start containerd`" in cluster.findings()[0]["remedy"]


def test_users_broken_workload_is_shown_and_leaves_the_cluster_healthy(cluster: Cluster) -> None:
    created = {"name": "web", "namespace": "shop", "creationTimestamp": YESTERDAY.isoformat()}
    cluster.pods = [{"metadata": created, "spec": {"schedulerName": "other"}}]
    healthy, text = cluster.status()
    assert healthy and 'Pod web in the namespace shop waits for the scheduler "other"' in text


def test_certificates_that_expire_soon_are_a_warning_unless_their_service_renews_them(cluster) -> None:
    tomorrow = NOW + datetime.timedelta(days=1)
    endings = (expiry_report.Expiry(tomorrow, "a.crt"), expiry_report.Expiry(tomorrow, "b.crt", renewed=True))
    cluster.machines["cp1"] = msgspec.structs.replace(cluster.machines["cp1"], endings=endings)
    healthy, text = cluster.status()
    assert healthy and "Certificates expire soon: a.crt (2030-01-03)." in text
