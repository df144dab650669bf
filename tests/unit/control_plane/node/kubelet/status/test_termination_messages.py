"""Tests the termination messages of containers that write a lot."""

from datetime import UTC, datetime

import pytest

from control_plane.node.kubelet.cri import labels, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime.termination_messages import termination_message
from control_plane.node.kubelet.status import facts, generate


def test_long_termination_message_file_is_read_from_its_end(tmp_path):
    (tmp_path / "message").write_text("x" * 10_000 + "the cause")
    status = cri.ContainerStatus(
        annotations={labels.TERMINATION_MESSAGE_PATH: "/m"},
        mounts=[cri.Mount(container_path="/m", host_path=str(tmp_path / "message"))],
    )
    assert termination_message(status) == "the cause".rjust(4096, "x")


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        pytest.param(["F one", "F ", "F two"], "one\n\ntwo\n", id="full lines"),
        pytest.param(["P on", "F e", "P two"], "one\ntwo", id="partial lines"),
        pytest.param(["F line"] * 5000, "line\n" * 80, id="many lines"),
        pytest.param(["F " + "x" * 16_000], "x" * 2047 + "\n", id="a long line"),
        pytest.param(["P " + "x" * 16_384] * 20 + ["F y"], "x" * 2046 + "y\n", id="a very long line"),
    ],
)
def test_termination_message_falls_back_to_log_tail(tmp_path, records, expected):
    log = tmp_path / "0.log"
    log.write_text("".join(f"2026-01-01T00:00:00.000000000Z stderr {record}\n" for record in records))
    status = cri.ContainerStatus(
        annotations={labels.TERMINATION_MESSAGE_POLICY: "FallbackToLogsOnError"},
        exit_code=1,
        log_path=str(log),
    )
    assert termination_message(status) == expected


@pytest.mark.parametrize(("count", "characters"), [(3, 2048), (7, 877), (12, 512)])
def test_containers_share_pod_termination_message_limit(count, characters):
    names = [f"c{number}" for number in range(count)]
    spec = {"restartPolicy": "Never", "containers": [{"name": name, "image": "i"} for name in names]}
    exited = tuple(
        state.ContainerStatus(
            id=name, name=name, sandbox_id="s", state=state.State.EXITED, message="é" * 2048
        )
        for name in names
    )
    status = generate.pod_status(
        facts.StatusInputs(
            pod={"metadata": {"name": "p", "uid": "u"}, "spec": spec},
            runtime=state.PodRuntimeStatus(uid="u", containers=exited),
            old={},
            probes=facts.Probes({}, {}),
            waiting={},
            host_ips=(),
            now=datetime(2026, 1, 1, tzinfo=UTC),
        )
    )
    assert {entry["state"]["terminated"]["message"] for entry in status["containerStatuses"]} == {
        "é" * characters
    }
