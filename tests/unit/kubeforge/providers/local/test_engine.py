"""The podman requests for machines, and what podman reports about them."""

import io
import json
import tarfile

from kubeforge.providers import interface
from kubeforge.providers.local import keys, network, podman_containers, provider

LISTED = [
    {
        "Id": "2",
        "State": "created",
        "Labels": {podman_containers.LABEL_MACHINE: "b", podman_containers.LABEL_ADDRESS: "10.0.0.2"},
    },
    {
        "Id": "1",
        "State": "running",
        "Labels": {podman_containers.LABEL_MACHINE: "a", podman_containers.LABEL_ADDRESS: "10.0.0.1"},
    },
    {
        "Id": "3",
        "State": "exited",
        "Labels": {podman_containers.LABEL_MACHINE: "c", podman_containers.LABEL_ADDRESS: "10.0.0.3"},
    },
]


OWNER = podman_containers.Owner("ssh-ed25519 AAAA", "/home/ana/.kubeforge/c")


def test_podman_listing_distinguishes_running_stopped_and_never_started() -> None:
    containers = podman_containers.parse_container_list(json.dumps(LISTED))
    assert [(c.machine, c.running, c.begun) for c in containers] == [
        ("a", True, True),
        ("b", False, False),
        ("c", False, True),
    ]


def test_empty_podman_listing_yields_no_machines() -> None:
    assert podman_containers.parse_container_list("") == ()


def test_podman_resource_limits_are_set_only_if_requested() -> None:
    port = network.Network(cluster="c", subnet="10.0.0.0/24").machine_port("m", "10.0.0.11")
    unlimited = interface.MachineSpec(name="m")
    limited = interface.MachineSpec(name="m", memory=2**30, cpus=1.5)
    calls = [
        podman_containers.create_command("c", spec, port, "image", OWNER, nofile=1000, nproc=500)
        for spec in (unlimited, limited)
    ]
    assert not {"--memory", "--cpus"} & set(calls[0])
    assert f"{podman_containers.LABEL_KEY}={OWNER.key}" in calls[0]
    assert calls[1][-6:] == ["--memory", str(2**30), "--cpus", "1.5", "image", "/sbin/init"]


def test_machine_gets_own_host_key_and_only_admin_public_key() -> None:
    operator, host_key = keys.generate_key_pair(), keys.generate_key_pair()
    files = provider.machine_files("m", "10.0.0.11", operator, host_key)
    assert files["/etc/ssh/ssh_host_ed25519_key"] == (0o600, host_key.private)
    assert operator.public.encode() in files["/root/.ssh/authorized_keys"][1]
    assert all(operator.private not in content for _, content in files.values())


def test_tar_archive_keeps_modes_and_is_owned_by_root() -> None:
    data = podman_containers.pack_tar({"/etc/a": (0o600, b"x"), "/b": (0o644, b"")})
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert [(m.name, m.mode, m.uid) for m in tar] == [("etc/a", 0o600, 0), ("b", 0o644, 0)]
