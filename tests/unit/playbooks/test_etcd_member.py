"""How an etcd member finds its place after a recovery, an interruption or a new address."""

import getpass
import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import etcd_member, systemd
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from kubeforge.backups import etcd_health
from kubeforge.ssh import shell


def member_list(*numbers: int) -> list[dict[str, Any]]:
    return [{"ID": n, "name": f"m{n}", "peerURLs": [f"https://192.0.2.{n}:2380"]} for n in numbers]


class Cluster:
    """`views` has the member list of each member that responds, by address. This machine is m1."""

    def __init__(self, data: Path) -> None:
        self.data, self.quorum = data, True
        self.views: dict[str, list[dict[str, Any]]] = {}
        self.changes: list[tuple[str, ...]] = []

    def etcdctl(self, *arguments: str, endpoints: list[str]) -> str:
        """Behaves like etcd 3.3, which has no learners. The component tests cover later versions."""
        if "--learner" in arguments:
            raise Failure("unknown flag: --learner")
        arguments = tuple(
            argument
            for argument in arguments
            if not argument.startswith(("--write-out", "--command-timeout"))
        )
        address = endpoints[0].removeprefix("https://").removesuffix(":2379")
        if arguments != ("member", "list", "--consistency=s") and not self.quorum:
            raise Failure("context deadline exceeded")
        if arguments[0] == "member" and arguments[1] != "list":
            self.changes.append((address, *arguments[1:]))
        return json.dumps({"members": self.views[address]})

    def run(self, *, has_data: bool, members: int = 3, **params: Any) -> dict[str, Any]:
        if has_data:
            (self.data / "member/wal").mkdir(parents=True)
        all_members = [{"name": f"m{n}", "address": f"192.0.2.{n}"} for n in range(1, members + 1)]
        params |= {"name": "m1", "members": all_members, "data": str(self.data), "owner": getpass.getuser()}
        return dict(etcd_member.run(params | {"client_port": 2379, "peer_port": 2380}, False))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    fake = Cluster(tmp_path)
    monkeypatch.setattr(etcd_member, "etcdctl", fake.etcdctl)
    monkeypatch.setattr(etcd_member, "listens", lambda address, port: address in fake.views)
    monkeypatch.setattr(systemd, "systemctl", lambda *arguments, **options: "")
    monkeypatch.setattr(systemd, "recent_output", lambda name, seconds: "")
    return fake


def test_old_etcd_member_joins_recovered_cluster_not_other_old_member(cluster: Cluster) -> None:
    cluster.views = {"192.0.2.2": member_list(1, 2, 3), "192.0.2.3": member_list(3)}
    assert cluster.run(has_data=True)["joined"]
    assert cluster.changes == [("192.0.2.3", "add", "m1", "--peer-urls=https://192.0.2.1:2380")]
    assert list(cluster.data.glob("member.before-rejoin-*/wal"))


def test_member_without_data_at_a_new_address_replaces_its_previous_entry(cluster: Cluster) -> None:
    previous = {"ID": 1, "name": "m1", "peerURLs": ["https://192.0.2.9:2380"]}
    cluster.views = {"192.0.2.2": [previous, *member_list(2, 3)]}
    assert cluster.run(has_data=False)["joined"]
    assert [change[1:3] for change in cluster.changes] == [("remove", "1"), ("add", "m1")]


def test_surviving_etcd_member_keeps_its_data_despite_old_members(cluster: Cluster) -> None:
    cluster.views = {"192.0.2.2": member_list(1, 2, 3), "192.0.2.3": member_list(1, 2, 3)}
    assert not cluster.run(has_data=True)["changed"]


@pytest.mark.parametrize("views", [{}, {"192.0.2.2": member_list(1, 2, 3)}])
def test_etcd_member_with_empty_disk_starts_no_new_cluster_without_quorum(
    cluster: Cluster, views: Any
) -> None:
    cluster.views, cluster.quorum = views, False
    with pytest.raises(Failure, match="kubeforge recover-etcd"):
        cluster.run(has_data=False, cluster_exists=True)
    assert not (cluster.data / "start.env").exists()


def test_added_but_unstarted_etcd_member_joins_without_quorum(cluster: Cluster) -> None:
    cluster.views, cluster.quorum = {"192.0.2.2": [member_list(1)[0] | {"name": ""}, *member_list(2)]}, False
    assert cluster.run(has_data=False, cluster_exists=True)["joined"]


def test_single_etcd_member_updates_peer_url_after_address_change(cluster: Cluster) -> None:
    cluster.views = {"127.0.0.1": member_list(9)}
    assert cluster.run(has_data=True, members=1)["changed"]
    assert cluster.changes == [("127.0.0.1", "update", "9", "--peer-urls=https://192.0.2.1:2380")]


OUTDATED = """\
{"level":"panic","msg":"tocommit(1261) is out of range [lastIndex(1227)].","stacktrace":"go.etcd.io"}
panic: tocommit(1261) is out of range [lastIndex(1227)].
goroutine 143 [running]:
go.uber.org/zap/zapcore.CheckWriteAction.OnWrite(0x0?, 0x15a04d60cbf29b86?, {0x0?, 0x0?, 0xc000145280?})
\tgo.uber.org/zap/zapcore/entry.go:198 +0x65
go.uber.org/zap.(*SugaredLogger).Panicf(...)
\tgo.uber.org/zap/sugar.go:181
created by go.etcd.io/etcd/raft.RestartNode
\tgo.etcd.io/etcd/raft/node.go:242 +0x24a
etcd.service: Failed with result 'exit-code'.
"""
# A member without quorum logs the key of each read, and any user can name a Role like this.
HEALTHY = """\
{"level":"warn","msg":"apply request took too long","request":"key:\\"/registry/roles/team/crc mismatch\\" "}
read-only range request "key:\\"/registry/roles/team/invalid database\\" " took too long (2s) to execute
{"level":"warn","msg":"failed to read a snap file","error":"snap: crc mismatch"}
"""


@pytest.mark.parametrize(
    ("log", "with_quorum", "rejoins"),
    [
        (OUTDATED, ["192.0.2.2"], True),
        (HEALTHY + OUTDATED, ["192.0.2.2"], True),
        (HEALTHY, ["192.0.2.2"], False),
        (OUTDATED, [], False),
        (OUTDATED, ["192.0.2.2", "127.0.0.1"], False),
        ("panic: write /var/lib/etcd/member/wal/0.tmp: no space left on device", ["192.0.2.2"], False),
        ("flag provided but not defined: -quota", ["192.0.2.2"], False),
    ],
)
def test_only_a_member_that_exits_because_of_its_data_rejoins(
    cluster, monkeypatch, log, with_quorum, rejoins
):
    cluster.views = {"192.0.2.2": member_list(1, 2, 3)}
    monkeypatch.setattr(systemd, "recent_output", lambda name, seconds: log)
    monkeypatch.setattr(etcd_member, "has_quorum", lambda urls: urls[0][8:-5] in with_quorum)
    assert cluster.run(has_data=True)["joined"] == rejoins
    assert bool(list(cluster.data.glob("member.before-rejoin-*/wal"))) == rejoins


def test_status_promises_to_rejoin_the_members_that_up_rejoins():
    assert etcd_health.DAMAGE_PATTERN == etcd_member.DAMAGE_PATTERN
    assert etcd_health.HARMLESS_PATTERN == etcd_member.HARMLESS_PATTERN


@pytest.mark.parametrize(("log", "is_damaged"), [(HEALTHY, False), (HEALTHY + OUTDATED, True)])
def test_status_takes_only_a_fatal_error_for_damage(tmp_path, log, is_damaged):
    (tmp_path / "log").write_text(log)
    script = f"etcdctl() {{ false; }}; journalctl() {{ cat log; }}; {shell.render(etcd_health.SCRIPT)}"
    output = subprocess.check_output(["sh", "-c", script], cwd=tmp_path, env={"PATH": os.defpath}, text=True)
    assert etcd_health.parse(output.splitlines()).is_damaged == is_damaged


def test_errors_show_why_etcd_exited_without_its_stack_trace():
    assert systemd.readable_lines(OUTDATED, 15).splitlines() == [
        '{"level":"panic","msg":"tocommit(1261) is out of range [lastIndex(1227)]."}',
        "panic: tocommit(1261) is out of range [lastIndex(1227)].",
        "etcd.service: Failed with result 'exit-code'.",
    ]
