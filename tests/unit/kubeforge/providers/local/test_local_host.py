"""What the local provider does to its host, and after the host has rebooted. tests/vm runs a real host."""

import json
import os
from pathlib import Path

import pytest
import yaml

from kubeforge.inventory import load
from kubeforge.providers import interface, provisioning
from kubeforge.providers.local import command, host_kernel, podman_containers
from kubeforge.software import apt_sources
from kubeforge.state import local as states

_SYSCTLS = {
    "fs/inotify/max_user_instances": 128,
    "fs/inotify/max_user_watches": 10**6,
    "net/ipv4/ip_forward": 0,
}


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def _read_sysctls(root: Path) -> dict[str, int]:
    return {name: int((root / "proc/sys" / name).read_text()) for name in _SYSCTLS}


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A host without loaded modules, whose modprobe logs its arguments."""
    for name, value in _SYSCTLS.items():
        _write(tmp_path / "proc/sys" / name, f"{value}\n")
    (tmp_path / "run").mkdir()
    bridge = tmp_path / "proc/sys/net/bridge"
    script = f"""#!/bin/sh
echo "$*" >>{tmp_path}/modprobe.log
[ "$1" != br_netfilter ] || {{ mkdir {bridge}; echo 1 >{bridge}/bridge-nf-call-iptables; }}
"""
    _write(tmp_path / "bin/modprobe", script)
    (tmp_path / "bin/modprobe").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin", prepend=":")
    return tmp_path


def test_kernel_modules_are_loaded_without_filtering_host_bridges(root: Path) -> None:
    (root / "sys/module/overlay").mkdir(parents=True)
    host_kernel.configure(["overlay", "wireguard"], print, root)
    assert (root / "modprobe.log").read_text().split() == ["br_netfilter", "wireguard"]
    assert (root / "proc/sys/net/bridge/bridge-nf-call-iptables").read_text() == "0\n"
    assert list(_read_sysctls(root).values()) == [8192, 10**6, 1]


def test_host_kernel_settings_are_reverted_only_after_last_local_cluster(root: Path) -> None:
    host_kernel.configure([], print, root)
    host_kernel.configure([], print, root)
    bridge = root / "sys/class/net/kf-0123456789/bridge"
    bridge.mkdir(parents=True)
    host_kernel.revert_kernel_changes(root)
    assert _read_sysctls(root)["fs/inotify/max_user_instances"] == 8192
    bridge.rmdir()
    host_kernel.revert_kernel_changes(root)
    assert _read_sysctls(root) == _SYSCTLS
    assert (root / "modprobe.log").read_text().splitlines() == ["br_netfilter", "--remove br_netfilter"]


def test_sysctl_revert_keeps_docker_ip_forwarding_and_user_changed_values(root: Path) -> None:
    host_kernel.configure([], print, root)
    (root / "sys/class/net/docker0/bridge").mkdir(parents=True)
    _write(root / "proc/sys/fs/inotify/max_user_instances", "9000\n")
    host_kernel.revert_kernel_changes(root)
    assert list(_read_sysctls(root).values()) == [9000, 10**6, 1]
    assert "--remove" not in (root / "modprobe.log").read_text()


def test_a_missing_br_netfilter_module_is_reported_with_a_remedy(root: Path) -> None:
    _write(root / "bin/modprobe", "#!/bin/sh\necho FATAL: Module $1 not found >&2; exit 1")
    with pytest.raises(interface.ProvisionError, match="Module br_netfilter not found") as caught:
        host_kernel.configure([], print, root)
    assert "reboot if the kernel was updated" in caught.value.hint


def _provider(directory: Path, **settings: object) -> interface.Provider:
    variables = {"kubeforge": {"name": "c", "provider": "local", **settings}}
    children = {"control_plane": {"hosts": {"node1": {"ansible_host": "10.77.0.11"}}}}
    _write(directory / "inventory.yml", yaml.safe_dump({"all": {"vars": variables, "children": children}}))
    return provisioning.provider(
        load.load(directory / "inventory.yml"), states.ClusterState(directory / "state")
    )


@pytest.mark.parametrize(
    ("settings", "modules"),
    [
        ({}, ()),
        ({"network": {"encryption": "wireguard"}, "proxy_mode": "ipvs"}, ("wireguard", "ip_vs")),
        ({"network": {"encryption": "ipsec", "mode": "vxlan"}}, ("esp4",)),
    ],
)
def test_local_provider_selects_kernel_modules_from_cluster_settings(
    tmp_path: Path, settings: dict, modules: tuple
) -> None:
    assert _provider(tmp_path, **settings).settings.modules == modules


@pytest.mark.parametrize(
    "started_at", [1700000000, -62135596800], ids=["rebooted-host", "interrupted-creation"]
)
def test_podman_container_in_created_state_is_started_not_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, started_at: int
) -> None:
    labels = {podman_containers.LABEL_MACHINE: "node1", podman_containers.LABEL_ADDRESS: "10.77.0.11"}
    listing = json.dumps([{"Id": "1", "State": "created", "StartedAt": started_at, "Labels": labels}])
    podman: dict[str, bytes] = {}

    def run(arguments: list[str], *, stdin: bytes = b"", **options: object) -> str:
        if arguments[0] == "podman":
            podman[command.command_label(arguments)] = stdin
        return listing if "ps" in arguments else "[]"

    local = "kubeforge.providers.local"
    monkeypatch.setattr(command, "run", run)
    monkeypatch.setattr(command, "succeeds", lambda *arguments, **options: True)
    for function in (
        "host.prepare",
        "host_kernel.configure",
        "provider.wait_for_ssh",
        "provider.LocalProvider._check_owner",
    ):
        monkeypatch.setattr(f"{local}.{function}", lambda *arguments: None)
    _provider(tmp_path).ensure([interface.MachineSpec(name="node1", address="10.77.0.11")], print)
    assert list(podman) == ["podman ps", "podman cp", "podman start"]
    assert b"systemd-binfmt.service" in podman["podman cp"]
    assert (b"authorized_keys" in podman["podman cp"]) == (started_at < 0)


@pytest.fixture
def mounted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The containers that a fake podman has mounted. The roots of machines a and b are in `tmp_path`."""
    names: set[str] = set()

    def podman(arguments: list[str]) -> str:
        verb, *containers = arguments[len(podman_containers.PODMAN) :]
        {"mount": names.update, "unmount": names.difference_update}[verb](containers)
        return "".join(f"{tmp_path / name[-1]}\n" for name in containers)

    for machine in "ab":
        (tmp_path / machine).mkdir()
    monkeypatch.setattr(command, "run", podman)
    monkeypatch.setattr(command, "succeeds", podman)
    return names


def test_new_machines_get_their_own_files_whatever_the_umask(tmp_path: Path, mounted: set[str]) -> None:
    umask = os.umask(0o077)
    try:
        podman_containers.write_initial_files(
            "c", {"b": {"/etc/f": (0o644, b"b")}, "a": {"/etc/f": (0o600, b"a")}}
        )
    finally:
        os.umask(umask)
    assert [(tmp_path / machine / "etc/f").read_text() for machine in "ab"] == ["a", "b"]
    modes = {"a/etc": 0o755, "a/etc/f": 0o600, "b/etc/f": 0o644}
    assert {path: (tmp_path / path).stat().st_mode & 0o777 for path in modes} == modes
    assert not mounted


def test_initial_files_do_not_follow_links_to_the_host(tmp_path: Path, mounted: set[str]) -> None:
    _write(tmp_path / "host/f", "host")
    (tmp_path / "a/f").symlink_to(tmp_path / "host/f")
    (tmp_path / "a/etc").symlink_to(tmp_path / "host")
    with pytest.raises(interface.ProvisionError, match="cannot write /etc/f: etc is a symbolic link"):
        podman_containers.write_initial_files("c", {"a": dict.fromkeys(("/f", "/etc/f"), (0o644, b"new"))})
    assert [(tmp_path / path).read_text() for path in ("a/f", "host/f")] == ["new", "host"]
    assert not mounted


@pytest.mark.parametrize(
    ("uri", "mirrors", "expected"),
    [
        (
            "mirror+file:///etc/apt/mirrors/debian.list",
            "# ours\n\nhttps://a.example/d\n",
            "https://a.example/d",
        ),
        (
            "mirror+file:/etc/apt/mirrors/debian.list",
            "http://a.example/d\nfile:/srv/d\tpriority:1\nhttp://b.example/d\tpriority:2\n",
            "http://b.example/d",
        ),
        ("mirror+file:/etc/apt/mirrors/missing.list", "", apt_sources.DEBIAN.archive),
        ("file:/srv/debian", "", apt_sources.DEBIAN.archive),
        ("cdrom://dvd/", "", apt_sources.DEBIAN.archive),
    ],
)
def test_host_only_apt_sources_are_not_passed_to_machines(
    tmp_path: Path, uri: str, mirrors: str, expected: str
) -> None:
    _write(tmp_path / "etc/os-release", "ID=debian\nVERSION_CODENAME=bookworm\n")
    _write(tmp_path / "etc/apt/sources.list", f"deb {uri} bookworm main\n")
    _write(tmp_path / "etc/apt/mirrors/debian.list", mirrors)
    assert apt_sources.release_sources("bookworm", tmp_path)[0].uri == expected
