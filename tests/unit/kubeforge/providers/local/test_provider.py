"""Which provider creates the machines, and which prerequisites a computer lacks to host them."""

import importlib.metadata
import subprocess
import sys
from pathlib import Path

import pytest

import kubeforge.pulumi
from kubeforge import providers
from kubeforge.providers import interface
from kubeforge.providers.local import host, keys, network, podman_containers, provider
from kubeforge.software import apt_sources


def settings(name: str) -> interface.ProvisionSettings:
    return interface.ProvisionSettings(cluster_name="c", state_dir=Path("/nowhere"), provider=name)


def test_bare_metal_has_no_provider() -> None:
    assert providers.provider_for(settings("none")) is None


@pytest.mark.parametrize("name", ["aws", "gcp", "azure"])
def test_cloud_providers_are_created_without_importing_pulumi(name: str) -> None:
    code = (
        "import pathlib, sys\n"
        "from kubeforge import providers as provision\n"
        "from kubeforge.providers import interface\n"
        "settings = interface.ProvisionSettings(cluster_name='c', state_dir=pathlib.Path('/nowhere'), "
        f"provider={name!r})\n"
        "assert provision.provider_for(settings) is not None\n"
        "assert not any(module.startswith('pulumi') for module in sys.modules)\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_missing_pulumi_cloud_package_error_has_pip_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = f"pip install pulumi-aws=={importlib.metadata.version('pulumi-aws')}"
    monkeypatch.setitem(sys.modules, "pulumi_aws", None)
    monkeypatch.delitem(sys.modules, "kubeforge.pulumi.aws.cluster", raising=False)
    provision_settings = interface.ProvisionSettings(cluster_name="c", state_dir=tmp_path, provider="aws")
    instance = providers.provider_for(provision_settings)
    assert instance is not None
    with pytest.raises(interface.ProvisionError, match="provider aws needs pulumi-aws") as raised:
        instance.preview((), lambda machine, step: None)
    assert raised.value.hint == command
    with pytest.raises(ImportError, match=command):
        kubeforge.pulumi.AwsCluster  # noqa: B018  # is imported when it is named


def test_unknown_provider_is_rejected() -> None:
    with pytest.raises(interface.ProvisionError, match="'vagrant' is unknown"):
        providers.provider_for(settings("vagrant"))


def test_only_missing_packages_are_installed() -> None:
    all_packages = frozenset(host.PACKAGES)
    assert host.missing_packages(all_packages, keyring=True) == ()
    assert host.missing_packages(all_packages - {"podman"}, keyring=False) == (
        "podman",
        "debian-archive-keyring",
    )


def test_loopback_resolver_is_replaced_by_its_upstream_servers(tmp_path: Path) -> None:
    system, upstream = tmp_path / "own", tmp_path / "upstream"
    system.write_text("nameserver 127.0.0.53\n")
    upstream.write_text("nameserver 192.0.2.1\n")
    assert provider.read_host_resolv_conf(system, upstream) == b"nameserver 192.0.2.1\n"
    system.write_text("nameserver 192.0.2.9\n")
    assert provider.read_host_resolv_conf(system, upstream) == b"nameserver 192.0.2.9\n"


def test_dns_servers_go_to_resolv_conf_on_debian_and_resolved_on_ubuntu() -> None:
    resolv_conf = b"# ours\nnameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch example.org\noptions edns0\n"
    assert provider.resolver_files(apt_sources.DEBIAN, resolv_conf) == {
        "/etc/resolv.conf": (0o644, resolv_conf)
    }
    assert provider.resolver_files(apt_sources.UBUNTU, resolv_conf) == {
        "/etc/systemd/resolved.conf.d/machine.conf": (
            0o644,
            b"[Resolve]\nDNS=192.0.2.1 192.0.2.2\nDomains=example.org\n",
        )
    }


@pytest.mark.parametrize(
    ("own_folder", "key", "refused"),
    [
        pytest.param(False, "", True, id="fresh-folder"),
        pytest.param(True, "another", True, id="of-another-folder"),
        pytest.param(True, "", False, id="made-before-machines-told"),
        pytest.param(True, "own", False, id="ours"),
    ],
)
def test_destroy_keeps_machines_of_other_cluster_with_same_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own_folder: bool, key: str, refused: bool
) -> None:
    instance = provider.LocalProvider(interface.ProvisionSettings(cluster_name="c", state_dir=tmp_path))
    if own_folder:
        public = keys.load_or_generate(tmp_path / "machines" / "id_ed25519").public
        key = public if key == "own" else key
    foreign = podman_containers.Container(
        id="1", machine="m", address="10.0.0.1", image="", running=True, begun=True, key=key, state="/other"
    )
    removed: list[str] = []
    monkeypatch.setattr(provider.shutil, "which", lambda name: name if name == "podman" else None)
    monkeypatch.setattr(podman_containers, "list_containers", lambda cluster: (foreign,))
    monkeypatch.setattr(podman_containers, "remove", lambda container: removed.append(container.machine))
    monkeypatch.setattr(network, "disconnect", lambda port: None)
    if refused:
        with pytest.raises(interface.ProvisionError, match="another cluster named c is running"):
            instance.destroy(lambda machine, text: None)
        assert not removed
    else:
        instance.destroy(lambda machine, text: None)
        assert removed == ["m"]


def test_in_parallel_runs_all_machines_before_raising_failure() -> None:
    attempted = []

    def create_machine(number: int) -> None:
        attempted.append(number)
        if number == 1:
            raise ValueError(number)

    with pytest.raises(ValueError, match="1"):
        provider.run_in_parallel(create_machine, range(5))
    assert sorted(attempted) == [0, 1, 2, 3, 4]
