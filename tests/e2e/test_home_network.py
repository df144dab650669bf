"""A cluster whose workers are at other sites behind NAT, on the user's VPN, through everyday trouble.

The tests run in order on one cluster. Its name servers are the tests' own.
"""

import contextlib
import json
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge.providers.local import podman_containers
from tests.component.netns import enter_namespace
from tests.e2e import machines, vpn_sites
from tests.e2e.cluster import (
    ON_THIS_DISK,
    Cluster,
    Object,
    container,
    eventually,
    idle_pod,
    pod,
    run,
    service,
    web_server,
)
from tests.support import name_server
from tests.support.ufw import stock_ufw

_NAME = "e2e-home"
_PUBLIC = {"cp1": "10.68.0.11", "w1": "10.68.0.21", "w2": "10.68.0.22"}
_VPN = {"cp1": "10.68.1.1", "w1": "10.68.1.2", "w2": "10.68.1.3"}
_VPN_PORT = "51999/udp"
_HUB = vpn_sites.interface_of("cp1")
_FIRST_RESOLVER, _SECOND_RESOLVER, _DEAD_RESOLVER = "127.0.0.2", "127.0.0.3", "127.0.0.4"
_WILDCARD = "192.0.2.99"
_DNS = {"resolv_conf": "nameserver 192.0.2.53\nsearch corp.test\n", "hosts": {"*.apps.test": "192.0.2.7"}}
_RECORD_LAST_PROCESSES = """
systemd-run --remain-after-exit --property=DefaultDependencies=no --property=Conflicts=shutdown.target \\
  --property='Before=shutdown.target containerd.service kubelet.service' \\
  --property='ExecStop=/bin/sh -c "sleep 1; cat /proc/[0-9]*/comm >/last-processes"' true
"""
_IMPATIENT_UP = """
import runpy
from kubeforge import api_session
from kubeforge.objects import builtin_objects
from kubeforge.health import machine_paths
machine_paths.DEADLINE = builtin_objects.API_DEADLINE = 5.0
api_session.RETRY_SECONDS.update(dict.fromkeys(api_session.RETRY_SECONDS, 5.0))
runpy.run_module("kubeforge", run_name="__main__")
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[machines.Servers]:
    with contextlib.ExitStack() as stack:
        directory = tmp_path_factory.mktemp("servers")
        servers = stack.enter_context(machines.provision_servers(directory, _NAME, "10.68.0.0/24", _PUBLIC))
        stack.enter_context(vpn_sites.connect(servers, "cp1", _VPN))
        for name, address, records in (
            *((name, _FIRST_RESOLVER, {"shop.test": "192.0.2.1"}) for name in ("cp1", "w2")),
            ("w1", _FIRST_RESOLVER, {"*": _WILDCARD}),
            ("cp1", _SECOND_RESOLVER, {"shop.test": "192.0.2.2"}),
        ):
            with enter_namespace(vpn_sites.namespace_of(servers, name)):
                stack.enter_context(name_server.serve(name_server.bind(address, 53), records))
            use_resolver(servers, name, _FIRST_RESOLVER)
        yield servers


def use_resolver(servers: machines.Servers, name: str, address: str) -> None:
    """Replaces the file, as DHCP clients do."""
    text = f"nameserver {address}\\nsearch home.test\\n"
    servers.shell(name, f"printf '{text}' >/etc/resolv.new; mv /etc/resolv.new /etc/resolv.conf")


def inventory_of(servers: machines.Servers, **settings: object) -> Object:
    """The workers are reached through the control plane, like everything else in the VPN."""
    known_hosts = f"UserKnownHostsFile={servers.key.with_name('known_hosts')}"
    jump = f"ssh -i {servers.key} -o {known_hosts} -W %h:%p root@{_PUBLIC['cp1']}"
    arguments = {"ansible_ssh_extra_args": f"-o {shlex.quote(f'ProxyCommand={jump}')}"}
    children = {
        "control_plane": {
            "hosts": {"cp1": {"ansible_host": _PUBLIC["cp1"], "kubeforge_address": _VPN["cp1"]}}
        },
        "workers": {"hosts": {name: {"ansible_host": _VPN[name], **arguments} for name in ("w1", "w2")}},
    }
    settings = {
        "name": _NAME,
        "datastore": "sqlite",
        "cgroup_driver": "cgroupfs",
        "metrics_server": False,
        **settings,
    }
    inventory = servers.add_connection_settings(
        {"all": {"vars": {"kubeforge": settings}, "children": children}}
    )
    children["workers"]["hosts"]["w2"]["kubelet"] = ON_THIS_DISK | {"shutdown_grace_period": "20s"}
    children["control_plane"]["hosts"]["cp1"]["kubeforge_node_labels"] = {"example.com/edge": "true"}
    return inventory


@pytest.fixture(scope="module")
def cluster(servers: machines.Servers, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    gateway = {"enabled": True, "node_selector": {"example.com/edge": "true"}}
    inventory = inventory_of(servers, network={"mode": "vxlan"}, gateway=gateway, dns=_DNS)
    cluster = Cluster(tmp_path_factory.mktemp("home"), _NAME, inventory)
    assert "wildcard" not in cluster.up()
    large = "mkdir /tmp/www; head -c 1000000 /dev/zero >/tmp/www/large; exec httpd -f -p 9376 -h /tmp/www"
    cluster.apply(
        idle_pod("client", nodeName="w1"),
        pod("web", web_server(), labels={"app": "web"}, nodeName="w2"),
        pod("files", container("sh", "-c", f"echo serving; {large}"), labels={"app": "files"}, nodeName="w2"),
        *map(service, ("web", "files")),
        namespace="default",
    )
    cluster.wait("pods", "--all", condition="condition=Ready", namespace="default", seconds=120)
    return cluster


def shell(cluster: Cluster, script: str, pod_name: str = "client") -> str:
    return cluster.try_kubectl("exec", pod_name, "--", "sh", "-c", script).stdout.strip()


def wait_for_output(cluster: Cluster, script: str, expected: str, pod_name: str = "client") -> None:
    eventually(lambda: shell(cluster, script, pod_name), lambda text: text == expected, what=script)


def problems(cluster: Cluster) -> str:
    result = cluster.kubeforge("status", "-o", "json", expect=None)
    text = "\n".join(json.loads(result.stdout)["problems"])
    assert result.returncode == (8 if text else 0), result.stdout
    return text


def failure_of_up(cluster: Cluster) -> str:
    result = run(sys.executable, "-c", _IMPATIENT_UP, "up", "-i", cluster.inventory, seconds=600, expect=8)
    return " ".join((result.stdout + result.stderr).split())


@contextlib.contextmanager
def nftables_chain(servers: machines.Servers, name: str, chain: str) -> Iterator[None]:
    servers.shell(name, f"nft 'table inet mine {{ chain mine {{ {chain}; }}; }}'")
    try:
        yield
    finally:
        servers.shell(name, "nft delete table inet mine")


def test_routes_and_the_wildcard_domain_are_refused_before_anything_is_installed(
    servers: machines.Servers, tmp_path: Path
) -> None:
    routed = Cluster(tmp_path, _NAME, inventory_of(servers))
    for command in ("doctor", "up"):
        assert "set network.mode: vxlan" in " ".join(routed.kubeforge(command, expect=4).stderr.split())
    for name in _PUBLIC:
        servers.shell(name, "test ! -e /etc/kubernetes; test ! -e /opt/kubeforge")
    tunneled = Cluster(tmp_path, _NAME, inventory_of(servers, network={"mode": "vxlan"}))
    problems = json.loads(tunneled.kubeforge("doctor", "-o", "json", expect=4).stdout)["problems"]
    assert [text[:2] for text in problems if "home.test has a wildcard record" in text] == ["w1"]


def test_large_packets_services_dns_logs_and_exec_work_between_sites(cluster: Cluster) -> None:
    assert shell(cluster, "cat /sys/class/net/eth0/mtu") == str(vpn_sites.MTU - 50)
    wait_for_output(cluster, "nettool wget -T 5 http://web/", "web")
    wait_for_output(
        cluster, "nettool wget -T 20 http://files.default.svc.cluster.local/large | wc -c", "1000000"
    )
    assert cluster.kubectl("logs", "files") == "serving\n"
    assert problems(cluster) == ""


def test_pods_get_the_configured_search_domains_and_wildcard_hosts(cluster: Cluster) -> None:
    resolv_conf = shell(cluster, "cat /etc/resolv.conf")
    assert "corp.test" in resolv_conf and "home.test" not in resolv_conf
    assert shell(cluster, "nettool resolve a.b.apps.test") == "192.0.2.7"


def test_dns_follows_resolv_conf_and_status_names_a_dead_name_server(
    cluster: Cluster, servers: machines.Servers
) -> None:
    use_resolver(servers, "cp1", _DEAD_RESOLVER)
    assert problems(cluster) == "", "no external name has resolved yet"
    for resolver, address in ((_FIRST_RESOLVER, "192.0.2.1"), (_SECOND_RESOLVER, "192.0.2.2")):
        use_resolver(servers, "cp1", resolver)
        wait_for_output(cluster, "nettool resolve shop.test", address)
    use_resolver(servers, "cp1", _DEAD_RESOLVER)
    servers.shell("cp1", "systemctl restart cluster-dns")
    try:
        text = problems(cluster)
    finally:
        use_resolver(servers, "cp1", _FIRST_RESOLVER)
    assert "shop.test has resolved before" in text and f"{_DEAD_RESOLVER} cannot be reached" in text
    eventually(lambda: not problems(cluster), what="a healthy status")


def test_status_names_what_stops_pod_traffic(cluster: Cluster, servers: machines.Servers) -> None:
    with nftables_chain(servers, "w2", "type filter hook input priority 0; udp dport 8472 drop"):
        assert "on w2, nftables closes 8472/udp (the chain inet mine mine" in problems(cluster)
    with nftables_chain(servers, "cp1", f"type filter hook forward priority 0; iifname {_HUB} drop"):
        assert f"between w1 and w2: w1 does not reach {_VPN['w2']} either" in problems(cluster)
    with nftables_chain(
        servers, "w2", "type filter hook input priority 0; udp dport 8472 ip length > 1200 drop"
    ):
        assert "large packets are lost" in problems(cluster)


def test_status_and_up_name_ufw_and_the_commands_that_open_its_ports(
    cluster: Cluster, servers: machines.Servers, tmp_path: Path
) -> None:
    ufw = stock_ufw(vpn_sites.namespace_of(servers, "cp1"), tmp_path)
    for arguments in (
        "allow 22/tcp",
        f"allow {_VPN_PORT}",
        f"allow in on {_HUB}",
        f"route allow in on {_HUB}",
    ):
        ufw(arguments)
    ufw("--force enable")
    try:
        servers.shell("cp1", "systemctl reload kubeforge-firewall")
        text = problems(cluster)
        for port in (6443, 80, 443):
            assert f"ufw closes {port}/tcp" in text and f"run: ufw allow {port}/tcp" in text
        assert failure_of_up(cluster).count("run: ufw allow 6443/tcp") == 2, "a warning, and the error"
        for port in (6443, 80, 443):
            ufw(f"allow {port}/tcp")
        assert problems(cluster) == ""
    finally:
        ufw("disable")


def test_cluster_is_unhealthy_after_a_failed_verification(
    cluster: Cluster, servers: machines.Servers
) -> None:
    with nftables_chain(servers, "cp1", "type filter hook forward priority 0; policy drop"):
        assert "the nftables chain inet mine mine drops what is forwarded" in problems(cluster)
    with nftables_chain(servers, "cp1", "type filter hook input priority 0; tcp dport 443 reject"):
        assert "the gateway answers" in failure_of_up(cluster)
    assert problems(cluster).startswith(
        'The last verification failed: on cp1 the check "the gateway answers"'
    )


def test_dns_settings_can_be_removed_and_that_run_makes_the_cluster_healthy(cluster: Cluster) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    del inventory["all"]["vars"]["kubeforge"]["dns"]
    cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
    cluster.up()
    assert problems(cluster) == ""
    cluster.apply(idle_pod("later", nodeName="w1"), namespace="default")
    cluster.wait("pod/later", condition="condition=Ready", namespace="default")
    resolv_conf = shell(cluster, "cat /etc/resolv.conf", "later")
    assert "home.test" in resolv_conf and "corp.test" not in resolv_conf
    assert shell(cluster, "nettool resolve a.b.apps.test || echo unknown", "later") == "unknown"
    assert cluster.get("pod", "client")["status"]["containerStatuses"][0]["restartCount"] == 0


def test_shutdown_leaves_no_process_for_systemd_to_wait_for(
    cluster: Cluster, servers: machines.Servers
) -> None:
    """Only w2 has a `shutdown_grace_period`. Each node has a pod that ignores SIGTERM, as PID 1 does."""
    graces = {"w1": 5, "w2": 600}
    for name, grace in graces.items():
        cluster.apply(
            idle_pod(f"deaf-{name}", nodeName=name, terminationGracePeriodSeconds=grace), namespace="default"
        )
    cluster.wait("pod/deaf-w1", "pod/deaf-w2", condition="condition=Ready", namespace="default")
    for name in graces:
        servers.shell(name, _RECORD_LAST_PROCESSES)
        # `podman stop` sends this signal, which bypasses logind.
        run("podman", "kill", "--signal=SIGRTMIN+3", podman_containers.container_name(_NAME, name))
    for name in graces:
        machine = podman_containers.container_name(_NAME, name)
        run("podman", "wait", machine, seconds=300)
        copy = cluster.inventory.with_name(f"{name}-processes")
        run("podman", "cp", f"{machine}:/last-processes", copy)
        assert {"systemd", "containerd-shim", "pause", "sleep"} & set(copy.read_text().split()) == {"systemd"}
