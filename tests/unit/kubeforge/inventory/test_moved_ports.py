"""Flags that move a path or port which the cluster relies on are rejected, and importers omit them."""

import subprocess
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.inventory import load, model, moved_ports
from kubeforge.inventory.importers import flags
from kubeforge.inventory.importers.tracking import TrackedValue
from kubeforge.preflight import facts, moved_data
from kubeforge.ssh import shell

_MONITORED = "monitoring: {enabled: true}"
_SHIPPED = "logs: {store: loki, url: 'http://192.0.2.1', audit: true}"


def inventory_with(
    directory: Path, component_flags: str, settings: str = "", kubelet: str = ""
) -> model.Inventory:
    path = directory / "cluster.yml"
    host = f"{{ansible_host: 192.0.2.11, kubelet: {{{kubelet}}}}}"
    path.write_text(
        f"all:\n  vars:\n    kubeforge: {{component_flags: {{{component_flags}}}, {settings}}}\n"
        f"  children:\n    control_plane: {{hosts: {{cp1: {host}}}}}\n"
    )
    return load.load(path)


@pytest.mark.parametrize(
    ("component_flags", "settings", "kubelet", "message"),
    [
        ("kubelet: {root-dir: /srv/kubelet}", "", "", "root-dir must stay /var/lib/kubelet"),
        ("", "", "flags: {root-dir: /srv/kubelet}", "mount it at that path"),
        ("", "", "flags: {cert-dir: /srv/pki}", "the same on all machines"),
        ("kubelet: {port: '10251'}", "", "", "port must stay 10250"),
        ("etcd: {data-dir: /var/lib/etcd/data}", "", "", "backups"),
        ("etcd: {listen-client-urls: 'https://0.0.0.0:12379'}", "", "", "must include port 2379"),
        ("kube-apiserver: {etcd-servers: 'https://192.0.2.1:2379'}", "", "", "cannot be set"),
        ("node-storage: {path: /srv/volumes}", "", "", "set node_storage.path: /srv/volumes"),
        ("kube-network: {vxlan-port: '4789'}", "", "", "set network.vxlan_port: 4789"),
        ("gateway: {http-bind-address: '*:8080'}", "", "", "set gateway.http_port: 8080"),
        ("kube-scheduler: {secure-port: '10300'}", _MONITORED, "", "must keep port 10259"),
        ("", f"{_MONITORED}, proxy_config: {{metricsBindAddress: '[::]:9'}}", "", "must keep port 10249"),
        ("", _SHIPPED, "config: {podLogsDir: /var/log/other}", "shipped from /var/log/pods"),
        ("kube-apiserver: {audit-log-path: '-'}", _SHIPPED, "", "logs.audit ships only"),
    ],
)
def test_moved_path_or_port_is_rejected_with_the_reason(
    tmp_path, component_flags, settings, kubelet, message
):
    with pytest.raises(errors.ConfigError, match=message):
        inventory_with(tmp_path, component_flags, settings, kubelet)


def test_flags_that_keep_paths_and_ports_are_accepted(tmp_path):
    component_flags = (
        "kubelet: {root-dir: /var/lib/kubelet/}, etcd: {listen-metrics-urls: 'http://0.0.0.0:2381'}, "
        "gateway: {metrics-bind-address: '*:10264', http-bind-address: '192.0.2.11:80'}, "
        "kube-proxy: {metrics-bind-address: 0.0.0.0}, log-shipper: {logs-dir: /var/log/other}"
    )
    inventory_with(
        tmp_path, component_flags, f"{_MONITORED}, {_SHIPPED}", "config: {podLogsDir: /var/log/other}"
    )


def test_api_servers_port_must_be_that_of_its_clients(tmp_path):
    flag = "kube-apiserver: {secure-port: '8443'}"
    assert "set api.port" in moved_ports.api_server_port_problem(inventory_with(tmp_path, flag))
    assert not moved_ports.api_server_port_problem(inventory_with(tmp_path, flag, "api: {port: 8443}"))


def test_importers_omit_the_kubelets_root_dir():
    arguments = flags.read(TrackedValue(["root-dir=/srv/kubelet", "v=4"]))
    assert list(flags.supported_arguments("kubelet", arguments)) == ["v"]


def test_installed_kubelet_keeps_its_root_dir_until_that_is_the_usual_one(tmp_path):
    root, usual = tmp_path / "100% full", tmp_path / "usual"
    root.mkdir()
    flag = f"--root-dir={root}".replace("%", "%%")
    (tmp_path / "kubelet.service").write_text(f'ExecStart=kubelet \\\n  "{flag}" \\\n  --v=2\n')
    script = shell.render(moved_data.UNIT_FLAG + moved_data.SCRIPT).replace(
        "/etc/systemd/system", str(tmp_path)
    )

    def problems() -> str:
        command = ["sh", "-c", script.replace("/var/lib/kubelet", str(usual))]
        found = facts.parse(subprocess.run(command, capture_output=True, text=True, check=False).stdout)
        return "".join(moved_data.find_problems(inventory_with(tmp_path, "").machines[0], found.moved_data))

    assert f"kubelet still has its data in {root}" in problems()
    usual.symlink_to(root)
    assert problems() == ""
