"""emptyDir in all its modes. Source: test/e2e/common/storage/empty_dir.go."""

import itertools

import pytest

from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import pod

conformance = pytest.mark.conformance
_CASES = tuple(itertools.product(("root", "non-root"), ("0644", "0666", "0777"), ("default", "tmpfs")))


@conformance(*(f"[sig-storage] EmptyDir volumes should support ({','.join(case)})" for case in _CASES))
@conformance(
    "[sig-storage] EmptyDir volumes volume on default medium should have the correct mode",
    "[sig-storage] EmptyDir volumes volume on tmpfs should have the correct mode",
)
def test_empty_dir_files_and_directory_have_expected_modes(shared: Namespace) -> None:
    # One container for each case; upstream has a pod for each.
    script = (
        "stat -c '%a' /test; echo content >/test/{0}; chmod {1} /test/{0}; "
        "echo $(stat -c '%a %u' /test/{0}) $(cat /test/{0}); "
        "grep -q ' /test tmpfs ' /proc/mounts && echo tmpfs || echo default"
    )
    containers, expected = [], {}
    for user, mode, medium in _CASES:
        name = f"{user}-{mode}-{medium}"
        uid = 0 if user == "root" else 1001
        mounts = [{"name": medium, "mountPath": "/test"}]
        context = {"runAsUser": uid}
        containers.append(
            shell(script.format(name, mode), name, volumeMounts=mounts, securityContext=context)
        )
        directory = "1777" if medium == "tmpfs" else "777"  # Upstream keeps the sticky bit of a tmpfs.
        expected[name] = f"{directory}\n{mode[1:]} {uid} content\n{medium}"
    volumes = [{"name": "default", "emptyDir": {}}, {"name": "tmpfs", "emptyDir": {"medium": "Memory"}}]
    body = pod(unique_name("modes"), *containers, volumes=volumes, restartPolicy="Never")
    assert shared.outputs(body) == expected


@conformance("[sig-storage] EmptyDir volumes pod should support shared volumes between containers")
def test_containers_share_empty_dir_volume(shared: Namespace) -> None:
    mounts = [{"name": "shared", "mountPath": "/data"}]
    body = pod(
        unique_name("share"),
        shell("until cat /data/file 2>/dev/null; do sleep 0.1; done", "reads", volumeMounts=mounts),
        shell("echo hello >/data/new; mv /data/new /data/file", "writes", volumeMounts=mounts),
        volumes=[{"name": "shared", "emptyDir": {}}],
        restartPolicy="Never",
    )
    assert shared.outputs(body)["reads"] == "hello"
