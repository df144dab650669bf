"""No log line is lost or duplicated, whatever happens to the files."""

import gzip
import json
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from control_plane.node.log_shipper import lines, records, spool, streams

POD = "default_web-1_0d8f/app"


def cri_log_line(number: int, text: str = "", tag: str = "F", stream: str = "stdout") -> str:
    return f"2026-12-21T08:00:{number // 1000:02}.{number % 1000:03}000000Z {stream} {tag} {text or number}\n"


class Machine:
    """A node's directories, with a runtime that writes logs and a kubelet that rotates them."""

    def __init__(self, directory: Path) -> None:
        self.log = directory / "pods" / POD / "0.log"
        self.log.parent.mkdir(parents=True)
        self.spool = directory / "spool"
        self.rotations = 0

    def write(self, *texts: str, file: Path | None = None) -> None:
        with (file or self.log).open("a") as stream:
            stream.write("".join(texts))

    def rotate(self, keep: int = 2) -> None:
        """Rotates like the kubelet: compresses all old files but the newest, and deletes the oldest."""
        self.rotations += 1
        for old in sorted(self.log.parent.glob("0.log.*")):
            if old.suffix != ".gz":
                with gzip.open(f"{old}.gz", "wb") as packed:
                    packed.write(old.read_bytes())
                old.unlink()
        self.log.rename(f"{self.log}.20261221-0800{self.rotations:02}")
        self.log.touch()
        for old in sorted(self.log.parent.glob("0.log.*"))[:-keep]:
            old.unlink()

    def start_spool(
        self, positions: dict[str, spool.Position] | None = None, **overrides: int
    ) -> spool.Spool:
        follower = spool.Spool(str(self.log.parents[2]), str(self.spool), **overrides)
        follower.load(positions or {})
        follower.scan_log_files()
        return follower


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
def advance_past_idle_timeout(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """Advances time, so that a rotated file counts as idle."""
    clock_offset = 0.0
    real_time = spool.time.time
    monkeypatch.setattr(spool.time, "time", lambda: real_time() + clock_offset)

    def move() -> None:
        nonlocal clock_offset
        clock_offset += 10

    yield move


def take_lines(follower: spool.Spool) -> list[str]:
    """Returns all new lines and commits them as accepted by the log backend."""
    collected_records: list[records.Record] = []
    for _ in range(100):
        batch = follower.read_batch()
        follower.commit(batch.marks)
        collected_records += batch.records
        if not batch.records:
            break
    return [record.text for record in collected_records]


def test_log_lines_are_shipped_once_with_container_metadata(machine: Machine) -> None:
    machine.write(
        cri_log_line(1), cri_log_line(2, "two words", stream="stderr"), "2026-12-21T08:00:09Z stdout F unfin"
    )
    follower = machine.start_spool()
    first, second = follower.read_batch().records
    assert (first.text, first.stream, second.text, second.stream) == ("1", "stdout", "two words", "stderr")
    assert second.time - first.time == 1_000_000
    assert first.source.identifying_fields == {"namespace": "default", "pod": "web-1", "container": "app"}
    machine.write("ished\n")
    assert take_lines(follower) == ["unfinished"]
    assert take_lines(follower) == []


def test_unacknowledged_log_lines_are_reread_after_restart(machine: Machine) -> None:
    machine.write(cri_log_line(1))
    follower = machine.start_spool()
    assert take_lines(follower) == ["1"]
    positions = follower.positions()
    machine.write(cri_log_line(2))
    assert [record.text for record in follower.read_batch().records] == ["2"]  # and the store is away
    assert take_lines(machine.start_spool(positions)) == ["2"]


def test_log_rotation_during_backend_outage_loses_no_line(
    machine: Machine, advance_past_idle_timeout: Callable[[], None]
) -> None:
    follower = machine.start_spool()
    number = 0
    for _ in range(12):  # the kubelet keeps two of them
        for _ in range(50):
            number += 1
            machine.write(cri_log_line(number))
        follower.scan_log_files()
        machine.rotate()
    machine.write(cri_log_line(number + 1))
    follower.scan_log_files()
    advance_past_idle_timeout()
    assert take_lines(follower) == [str(index) for index in range(1, number + 2)]
    follower.scan_log_files()
    assert take_lines(follower) == []
    assert len([path for path in machine.spool.rglob("*") if path.is_file()]) == 1


def test_rotation_while_shipper_is_down_loses_only_deleted_files(
    machine: Machine, advance_past_idle_timeout: Callable[[], None]
) -> None:
    machine.write(cri_log_line(1), cri_log_line(2))
    follower = machine.start_spool()
    assert take_lines(follower) == ["1", "2"]
    positions = follower.positions()
    machine.write(cri_log_line(3))
    for number in (4, 5, 6):
        machine.rotate(keep=9)
        machine.write(cri_log_line(number))
    advance_past_idle_timeout()
    restarted = machine.start_spool(positions)
    assert take_lines(restarted) == ["3", "4", "5", "6"]
    assert take_lines(machine.start_spool(restarted.positions())) == []


def test_final_log_lines_of_deleted_pod_are_shipped(
    machine: Machine, advance_past_idle_timeout: Callable[[], None]
) -> None:
    follower = machine.start_spool()
    machine.write(cri_log_line(1), "2026-12-21T08:00:09Z stdout P half")
    follower.scan_log_files()
    machine.log.unlink()
    machine.log.parent.rmdir()
    machine.log.parent.parent.rmdir()
    advance_past_idle_timeout()
    assert take_lines(follower) == ["1", "half"]
    follower.scan_log_files()
    assert follower.positions() == {}
    assert list(machine.spool.iterdir()) == []


def test_restarted_container_is_followed_into_next_log_file(
    machine: Machine, advance_past_idle_timeout: Callable[[], None]
) -> None:
    machine.write(cri_log_line(1), cri_log_line(2, "cut", tag="P"))
    machine.write(cri_log_line(3), file=machine.log.with_name("1.log"))
    advance_past_idle_timeout()
    assert take_lines(machine.start_spool()) == ["1", "cut", "3"]


def test_partial_log_lines_are_joined_across_rotation(
    machine: Machine, advance_past_idle_timeout: Callable[[], None]
) -> None:
    machine.write(cri_log_line(1, "a", "P"), cri_log_line(2, "other", stream="stderr"))
    follower = machine.start_spool()
    batch = follower.read_batch()
    follower.commit(batch.marks)
    assert [record.text for record in batch.records] == ["other"]
    machine.rotate()
    machine.write(cri_log_line(3, "b", "P"), cri_log_line(4, "c"))
    follower.scan_log_files()
    advance_past_idle_timeout()
    # A restart in between goes back to where the line began.
    assert take_lines(machine.start_spool(follower.positions())) == ["other", "abc"]
    assert take_lines(follower) == ["abc"]


def test_endless_log_line_is_split_at_maximum_length() -> None:
    reader = lines.CriLines()
    raw = cri_log_line(1, "x" * 16384, "P").encode().removesuffix(b"\n")
    emitted = [line for offset in range(40) if (line := reader.feed(raw, (0, offset)))]
    assert [len(line.content) for line in emitted] == [lines.MAX_LINE_BYTES, lines.MAX_LINE_BYTES]
    assert reader.partial_line_start == (0, 32)


def test_non_cri_log_line_is_shipped_unchanged(machine: Machine) -> None:
    machine.write("panic: \r50 %\r100 %\n", cri_log_line(2), "\n")
    batch = machine.start_spool().read_batch()
    assert [record.text for record in batch.records] == ["panic: \r50 %\r100 %", "2", ""]
    assert all(record.time > 0 for record in batch.records)


def test_log_spool_size_is_bounded_during_backend_outage(machine: Machine) -> None:
    follower = machine.start_spool(keep=6000)
    for number in range(1, 401):
        machine.write(cri_log_line(number))
        if number % 50 == 0:
            follower.scan_log_files()
            machine.rotate(keep=1)
    follower.scan_log_files()
    spooled_bytes = sum(
        os.stat(path).st_size for path in machine.spool.rglob("0-*") if path.stat().st_nlink == 1
    )
    assert 0 < spooled_bytes <= 6000
    assert follower.lost_bytes > 0
    assert follower.read_batch().records[0].text not in ("1", "51")


def test_noisy_container_does_not_starve_other_logs(machine: Machine) -> None:
    quiet_log = machine.log.parents[2] / "default_quiet_1/app/0.log"
    quiet_log.parent.mkdir(parents=True)
    machine.write(*(cri_log_line(number, "x" * 1000) for number in range(5000)))
    machine.write(cri_log_line(1, "here"), file=quiet_log)
    batch = machine.start_spool().read_batch()
    assert "here" in [record.text for record in batch.records]
    assert sum(len(record.text) for record in batch.records) < spool.BATCH + streams.CHUNK


def test_spool_directory_may_be_inside_pod_log_directory(machine: Machine) -> None:
    machine.spool = machine.log.parents[2] / ".log-shipper"
    machine.write(cri_log_line(1))
    follower = machine.start_spool()
    follower.scan_log_files()
    assert take_lines(follower) == ["1"]
    assert list(follower.positions()) == [POD]


def test_audit_log_records_use_event_timestamp(tmp_path: Path, machine: Machine) -> None:
    audit = tmp_path / "audit"
    audit.mkdir()
    event = '{"level":"Metadata","stage":"ResponseComplete","stageTimestamp":"2026-12-21T08:00:01.5Z"}'
    (audit / "audit.log").write_text(event + "\n")
    (audit / "other.txt").write_text("no log\n")
    follower = spool.Spool(str(machine.log.parents[2]), str(machine.spool), audit=str(audit))
    follower.load({})
    follower.scan_log_files()
    (record,) = follower.read_batch().records
    assert (record.text, record.source.unit) == (event, "kube-apiserver-audit")
    assert record.time == records.parse_rfc3339_nanos("2026-12-21T08:00:01.5Z")


@pytest.mark.parametrize(
    ("stamp", "same"),
    [
        ("2026-12-21T08:00:00.000000001Z", "2026-12-21T09:00:00.000000001+01:00"),
        ("2026-12-21T08:00:00.1Z", "2026-12-21T02:30:00.100-05:30"),
        ("2026-12-21T08:00:00Z", "2026-12-21T08:00:00.000+00:00"),
    ],
)
def test_log_timestamps_are_parsed_in_any_time_zone(stamp: str, same: str) -> None:
    assert records.parse_rfc3339_nanos(stamp) == records.parse_rfc3339_nanos(same)
    assert records.format_rfc3339(records.parse_rfc3339_nanos(stamp)).startswith(stamp[:19])


def docker_line(number: int, text: str = "", end: str = "\n") -> str:
    time = f"2026-12-21T08:00:00.{number:03}Z"
    return (
        json.dumps({"log": f"{text or number}{end}", "stream": "stderr", "time": time}, separators=(",", ":"))
        + "\n"
    )


@pytest.fixture
def docker_log(machine: Machine, tmp_path: Path) -> Path:
    target = tmp_path / "containers" / ("a" * 64) / f"{'a' * 64}-json.log"
    target.parent.mkdir(parents=True)
    target.touch()
    machine.log.symlink_to(target)
    return target


def test_docker_lines_are_parsed_and_joined(machine: Machine, docker_log: Path) -> None:
    follower = machine.start_spool()
    machine.write(docker_line(1, "one ", end=""), docker_line(2, 'lïne "x"'), '{"log":7}\n')
    follower.scan_log_files()
    joined, malformed = follower.read_batch().records
    assert (joined.text, joined.stream, joined.time % 10**9) == ('one lïne "x"', "stderr", 10**6)
    assert malformed.text == '{"log":7}'


def test_docker_logs_are_shipped_once_across_rotation_and_restart(
    machine: Machine, docker_log: Path, advance_past_idle_timeout: Callable[[], None]
) -> None:
    machine.write(docker_line(1))
    follower = machine.start_spool(keep=0)
    assert take_lines(follower) == ["1"]
    machine.write(docker_line(2))
    docker_log.rename(f"{docker_log}.2")
    machine.write(docker_line(3), file=Path(f"{docker_log}.1"))
    machine.write(docker_line(4))
    advance_past_idle_timeout()
    follower = machine.start_spool(follower.positions(), keep=0)
    assert take_lines(follower) == ["2", "3", "4"]
    docker_log.write_text(docker_line(5) + docker_line(6))  # With max-file=1, the inode stays.
    follower.scan_log_files()
    assert take_lines(follower) == ["5", "6"]
    shutil.rmtree(docker_log.parent)
    shutil.rmtree(machine.log.parent)
    assert take_lines(follower) == []
    follower.scan_log_files()
    assert (list(machine.spool.iterdir()), follower.lost_bytes) == ([], 0)


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_symlink_to_another_file_is_not_shipped(
    machine: Machine, docker_log: Path, is_direct: bool
) -> None:
    other_file = docker_log.with_name("private")
    other_file.write_text(docker_line(1))
    link = machine.log if is_direct else docker_log
    link.unlink()
    link.symlink_to(other_file)
    assert take_lines(machine.start_spool()) == []
