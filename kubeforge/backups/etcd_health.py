"""The health of etcd, from what each member reports about itself: quorum, quota, and the newest data.

`SCRIPT` runs on a member's machine as root. Everything else here is pure.

Source: https://etcd.io/docs/v3.5/op-guide/failures/, https://etcd.io/docs/v3.5/op-guide/maintenance/
"""

import re
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from kubeforge import errors

_PKI = "/etc/kubernetes/pki/etcd"
DAMAGE_PATTERN = (
    r"tocommit.* is out of range|crc mismatch|max entry size limit exceeded|wal: file not found"
    r"|failed to read WAL|failed to recover v3 backend|snapshot file doesn.t exist|invalid database"
    r"|freepages: failed|found data inconsistency|checkInitialHashKV failed|^unexpected fault address"
    r"|(^panic|(fatal|panic).,).*(unexpected EOF|checksum error|invalid page|file size too small)"
)
"""What etcd logs as it exits because of its data. The collection's `etcd_member` rejoins such a member."""
HARMLESS_PATTERN = r'^\{"level":"(debug|info|warn)"|/registry/'
"""Lines that prove no damage: etcd has continued, or it quotes a key, which any user can choose."""
# A linearizable read proves quorum. `endpoint health` does not: etcd 3.5 also fails it for any alarm.
SCRIPT = t"""
ctl() {{
  ETCDCTL_API=3 etcdctl --command-timeout=3s --endpoints=https://127.0.0.1:2379 --cacert={_PKI}/ca.crt \\
    --cert={_PKI}/healthcheck-client.crt --key={_PKI}/healthcheck-client.key "$@" 2>/dev/null
}}
[ -d /var/lib/etcd/member/wal ] && echo etcd-data=yes
ctl endpoint status -w fields | sed -n 's/^"RaftIndex" : /etcd-index=/p'
if ctl get health >/dev/null || ctl get health >/dev/null; then
  echo etcd-quorum=yes
  echo "etcd-members=$(ctl member list | wc -l)"
  ctl alarm list | sed -n 's/.*alarm:/etcd-alarm=/p'
elif journalctl -q -ocat --since=-30s _SYSTEMD_UNIT=etcd.service |
  grep -avE {HARMLESS_PATTERN} | grep -qE {DAMAGE_PATTERN}; then
  echo etcd-damaged=yes
fi
true
"""
_ALARMS = {
    "NOSPACE": (
        "etcd is over its quota and rejects writes. Delete objects that are not needed, or raise "
        "`component_flags: {etcd: {quota-backend-bytes: ...}}` and run `kubeforge up`."
    ),
    "CORRUPT": "etcd has found that a member's data is corrupt. See `kubeforge logs -u etcd`.",
}


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """One member's view. `index` is its Raft index, None if it does not respond; `members` and `alarms` are
    only known while it `has_quorum`. Data that `is_damaged` does not count for `has_data`."""

    has_data: bool = False
    has_quorum: bool = False
    index: int | None = None
    members: int = 0
    alarms: frozenset[str] = frozenset()
    is_damaged: bool = False


def parse(lines: Iterable[str]) -> Report:
    """Read the output of `SCRIPT`; other lines are ignored."""
    pairs = [line.strip().partition("=")[::2] for line in lines if line.startswith("etcd-")]
    values = dict(pairs)
    numbers = {key: int(value) for key, value in pairs if re.fullmatch(r" *[0-9]{1,20}", value)}
    return Report(
        has_data="etcd-data" in values and "etcd-damaged" not in values,
        is_damaged="etcd-damaged" in values,
        has_quorum="etcd-quorum" in values,
        index=numbers.get("etcd-index"),
        members=numbers.get("etcd-members", 0),
        alarms=frozenset(value for key, value in pairs if key == "etcd-alarm"),
    )


def etcd_health_problems(
    reports: Mapping[str, Report | None], *, has_known_cause: bool = False
) -> Iterator[str]:
    """Yield what is wrong with etcd and what to do. `reports` has None for machines that are unreachable.

    With `has_known_cause`, such as expired certificates, members that do not work are no reason to recover.
    """
    reachable_reports = {name: report for name, report in reports.items() if report is not None}
    if not reachable_reports:
        return
    cut_off_names = [name for name, report in reachable_reports.items() if not report.has_quorum]
    if len(cut_off_names) == len(reachable_reports) and has_known_cause:
        yield "etcd is unavailable until that is fixed."
    elif len(cut_off_names) == len(reachable_reports) and 2 * sum(
        report.has_data for report in reachable_reports.values()
    ) > len(reports):
        states = "; ".join(f"{name}: {describe_member(report)}" for name, report in reports.items())
        yield (
            f"etcd has lost quorum, although most members have their data ({states}). "
            "See `kubeforge logs -u etcd`, and check that the members reach each other on port 2380. "
            "`kubeforge up` starts members that are stopped."
        )
    elif len(cut_off_names) == len(reports) and not any(item.has_data for item in reachable_reports.values()):
        states = "; ".join(f"{name}: {describe_member(report)}" for name, report in reports.items())
        yield (
            f"No etcd member has usable data ({states}). If a disk is not mounted, mount it. "
            "Otherwise restore a backup with: kubeforge restore FILE"
        )
    elif len(cut_off_names) == len(reachable_reports):
        running_count = sum(report.index is not None for report in reachable_reports.values())
        yield (
            f"etcd has lost quorum: {running_count} of {len(reports)} "
            "members respond, and the API cannot be used. "
            f"Bring members back, or, if they are lost for good: {_recovery_advice(reachable_reports)}"
        )
    else:
        if with_data := [name for name in cut_off_names if reachable_reports[name].has_data]:
            yield f"etcd has quorum, but without {', '.join(with_data)}. See `kubeforge logs -u etcd`."
        for name in sorted(set(cut_off_names) - set(with_data)):
            yield (
                f"etcd has quorum, but without {name}, which {describe_member(reachable_reports[name])}. "
                "Rejoin it with: kubeforge up"
            )
    for alarm in sorted({alarm for report in reachable_reports.values() for alarm in report.alarms}):
        yield _ALARMS.get(alarm, f"etcd has raised the alarm {alarm}.")


def _recovery_advice(reachable_reports: Mapping[str, Report]) -> str:
    has_data = any(report.has_data for report in reachable_reports.values())
    return "kubeforge recover-etcd" if has_data else "kubeforge restore FILE"


def describe_member(report: Report | None) -> str:
    """Return a member's state in a few words."""
    if report is None:
        return "unreachable"
    if report.is_damaged:
        return "has damaged or outdated etcd data"
    if not report.has_data:
        return "has no etcd data"
    return "has data, etcd does not respond" if report.index is None else f"at Raft index {report.index}"


def choose_survivor(reports: Mapping[str, Report | None], requested: str = "") -> str:
    """Return the member to recover from: `requested`, or the one with the newest data.

    A member that is already the only one is returned too, so that an interrupted recovery can finish.

    Raises: errors.KubeforgeError if recovery is not needed, not possible, or needs the user's choice.
    """
    if requested and requested not in reports:
        raise errors.UsageError(
            f"{requested} is not an etcd member", hint=f"the members: {', '.join(reports)}"
        )
    holders = {name: report for name, report in reports.items() if report and report.has_data}
    if working_members := [name for name, report in holders.items() if report.has_quorum]:
        if len(working_members) == 1 == holders[working_members[0]].members and requested in (
            "",
            *working_members,
        ):
            return working_members[0]
        raise errors.VerifyError(
            f"etcd has quorum on {', '.join(working_members)}: there is nothing to recover",
            hint="`kubeforge up` rejoins a lost or damaged member, and `kubeforge remove` takes one out",
        )
    if requested and requested not in holders:
        raise errors.MachineError(
            [f"{requested}: {describe_member(reports[requested])}"], hint="choose another member"
        )
    if not holders:
        raise errors.MachineError(
            [f"{name}: {describe_member(report)}" for name, report in reports.items()],
            hint="bring a machine with etcd data back, or restore a backup with: kubeforge restore FILE",
        )
    if not requested and len(holders) > 1 and any(report.index is None for report in holders.values()):
        raise errors.UsageError(
            f"it is not known which of {', '.join(holders)} has the newest data: not all of them respond",
            hint="choose the member that ran longest: kubeforge recover-etcd --from MACHINE",
        )
    return requested or max(holders, key=lambda name: holders[name].index or 0)
