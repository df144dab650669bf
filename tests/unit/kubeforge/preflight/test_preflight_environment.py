"""Preflight compares the settings with each machine's networks, file system and sudo."""

import cProfile
import gc
import re

import msgspec
import pytest
import yaml

from control_plane.node.kube_proxy import service_cidr_routes
from control_plane.node.network import ipsec, pod_routes, wireguard
from kubeforge.inventory import load
from kubeforge.preflight import checks, facts, host_network, proc_network
from kubeforge.state import identity

SUITABLE = """
uid=0
os=debian
os_version=12
arch=x86_64
systemd=yes
memory=4120248320
disk=5.3e+10
cgroups=cpu memory pids
image_file_system=ext4
link=eth0 1500
link_address=lo 127.0.0.1/8
link_address=eth0 192.168.1.11/24
route=default via 192.168.1.1 dev eth0
route=192.168.1.0/24 dev eth0 proto kernel scope link src 192.168.1.11
"""
DUAL_STACK = {"pod_cidr": "10.244.0.0/16,fd00:10:244::/56", "service_cidr": "10.96.0.0/12,fd00:10:96::/112"}
VXLAN = {"network": {"mode": "vxlan"}}
BACKUP_IN_SERVICE_CIDR = {
    "schedule": "30 3 * * *",
    "target": "s3://backups/a",
    "s3": {"endpoint": "http://10.100.0.7:9000", "access_key": "a", "secret_key": "b"},
}
OIDC_IN_POD_CIDR = {"oidc-issuer-url": "https://10.244.0.5/dex", "oidc-client-id": "a"}


@pytest.fixture
def check(tmp_path):
    """Returns the errors and the warnings for a control-plane machine whose script also printed `lines`."""

    def run(lines="", *, installed=False, adopted=False, variables=None, **settings):
        hosts = {"control_plane": {"cp": "192.168.1.11"}, "workers": {"w": "192.168.1.12"}}
        children = {
            group: {"hosts": {name: {"ansible_host": address} for name, address in members.items()}}
            for group, members in hosts.items()
        }
        path = tmp_path / "inventory.yml"
        all_variables = {"kubeforge": settings, **(variables or {})}
        path.write_text(yaml.safe_dump({"all": {"vars": all_variables, "children": children}}))
        inventory = load.load(path)
        fingerprint = identity.Fingerprint(id="", authorities=frozenset({"ca"} if installed else ()))
        parsed = facts.parse(f"{SUITABLE}{lines}\nauthorities={'ca' if installed else ''}")
        parsed = checks.with_package_choice(inventory, parsed)
        cached = {"cp": msgspec.json.decode(msgspec.json.encode(parsed), type=facts.Facts)}
        return (
            checks.problems(inventory, cached, fingerprint, is_adopted=adopted),
            checks.warnings(inventory, cached, fingerprint),
        )

    return run


@pytest.mark.parametrize(
    ("lines", "settings", "expected"),
    [
        (
            "link_address=bond0.7 10.100.0.5/24",
            {},
            "service_cidr 10.96.0.0/12 overlaps the network 10.100.0.0/24",
        ),
        (
            "link_address=docker0 10.244.7.1/24",
            {},
            "pod_cidr 10.244.0.0/16 overlaps the network 10.244.7.0/24",
        ),
        ("link_address=eth1 10.128.0.5/9", {}, "the network 10.128.0.0/9 of eth1"),
        ("route=10.100.0.0/16 via 192.168.1.1 dev eth0", {}, "the route to 10.100.0.0/16 via 192.168.1.1"),
        ("route=10.244.0.0/16 via 192.168.1.1 dev eth0", {}, "the route to 10.244.0.0/16"),
        ("route=10.100.3.4 dev tailscale0 table 52", {}, "the route to 10.100.3.4/32 via tailscale0"),
        ("route=10.100.0.0/24 proto bird \\\tnexthop via inet6 fe80::1 dev eth0", {}, "0/24 via fe80::1"),
        ("name_server=10.96.4.53", {}, "the name server 10.96.4.53"),
        ("link_address=eth1 fd00:10:244:5::2/64", DUAL_STACK | VXLAN, "the network fd00:10:244:5::/64"),
        ("", {"dns": {"upstream_servers": ["10.100.0.53:5353"]}}, "10.100.0.53 in dns.upstream_servers"),
        ("", {"http_proxy": {"url": "http://10.100.0.8:3128"}}, "10.100.0.8 in http_proxy"),
        ("", {"api": {"host": "10.100.0.9"}}, "10.100.0.9 in api.host"),
        ("", {"registries": {"10.244.0.9:5000": {"insecure": True}}}, "10.244.0.9 in registries"),
        ("", {"backup": BACKUP_IN_SERVICE_CIDR}, "10.100.0.7 in backup.s3.endpoint"),
        ("", {"images": {"pause": "10.244.0.9:5000/pause:1"}}, "10.244.0.9 in images.pause"),
        ("", {"software": {"mirror": "http://10.100.0.6/files"}}, "10.100.0.6 in software.mirror"),
        (
            "",
            {"component_flags": {"kube-apiserver": OIDC_IN_POD_CIDR}},
            "10.244.0.5 in component_flags",
        ),
    ],
)
def test_cidr_overlap_stops_only_a_new_cluster_and_the_suggestion_passes(check, lines, settings, expected):
    [error], _ = check(lines, **settings)
    assert expected in error
    name, value = re.search(r"set (\w+) to .* such as (\S+)$", error).groups()
    assert check(lines, **settings | {name: value}) == ([], [])

    errors, [warning] = check(lines, installed=True, **settings)
    assert not errors and expected in warning
    assert check(lines, adopted=True, **settings)[0] == []


def test_cidr_suggestions_avoid_each_other_and_summary_routes(check):
    errors, _ = check(
        "link_address=eth1 10.100.0.5/24\nlink_address=eth2 10.244.0.5/24\n"
        "route=10.0.0.0/8 via 192.168.1.1 dev eth0\nlink_address=br0 172.20.0.1/16"
    )
    assert [error.split()[-1] for error in errors] == ["172.21.0.0/16", "172.22.0.0/16"]


@pytest.mark.parametrize(
    ("lines", "settings"),
    [
        ("route=10.192.0.0/10 via 192.168.1.1 dev eth0", {}),
        ("route=10.96.0.0/12 dev eth0 scope link", {}),
        ("", {"dns": {"stub_domains": {"consul": ["10.96.0.53"]}}}),
    ],
)
def test_summary_route_or_possible_cluster_ip_only_warns_before_the_installation(check, lines, settings):
    errors, [warning] = check(lines, **settings)
    assert not errors and "if hosts outside the cluster have addresses in" in warning
    assert check(lines, installed=True, **settings) == ([], [])


@pytest.mark.parametrize("installed", [False, True])
@pytest.mark.parametrize(
    "lines",
    [
        "route=0.0.0.0/1 dev tun0\nroute=default via 192.168.2.1 dev eth1 metric 200",
        "link_address=cni0 10.244.0.1/24\nroute=10.244.0.0/24 dev cni0 proto kernel",
        "link_address=kube-ipvs0 10.96.0.1/32",
        f"link_address={pod_routes.VXLAN_DEVICE} 10.244.0.0/32",
        f"link_address={wireguard.DEVICE} 10.244.0.0/32",
        f"route=10.244.9.0/24 via 192.168.1.99 dev eth0 proto {pod_routes.PROTOCOL}",
        f"route=10.96.0.0/12 via 192.168.1.1 dev eth0 proto {service_cidr_routes.PROTOCOL}",
        "route=10.244.1.0/24 via 192.168.1.12 dev eth0",
        "link_address=cilium_host 10.244.0.7/32\nroute=10.244.3.9 dev cali12ab scope link",
    ],
)
def test_default_routes_and_the_clusters_own_networks_are_no_overlaps(check, lines, installed):
    assert check(lines, installed=installed) == ([], [])


def test_address_of_cluster_dns_is_another_clusters_name_server_before_the_installation(check):
    assert "the name server 10.96.0.10" in check("name_server=10.96.0.10")[0][0]
    assert check("name_server=10.96.0.10", installed=True) == ([], [])


def test_routes_of_an_installed_cni_plugin_are_no_overlaps(check):
    lines = "route=blackhole 10.244.5.64/26 proto bird\nroute=10.244.9.0/24 via 192.168.7.7 dev eth1"
    assert check(lines, installed=True, network={"plugin": "calico"}) == ([], [])
    assert check("link_address=eth1 10.244.0.5/24", network={"plugin": "none"}) == ([], [])


@pytest.mark.parametrize("kind", ["overlay", "nfs4", "fuse.sshfs", "xfs ftype=0", "zfs 2.1.11-1"])
def test_file_system_without_overlayfs_support_is_rejected(check, kind):
    lines = f"image_file_system={kind}"
    [error], _ = check(lines)
    assert f"/var/lib/containerd is on {kind}, which overlayfs cannot use" in error
    assert check(lines, installed=True) == ([], [error])
    assert check(
        lines, container_runtime={"endpoint": "unix:///run/crio/crio.sock"}, images={"test": "r.example/sh:1"}
    ) == ([], [])


@pytest.mark.parametrize("kind", ["btrfs", "xfs", "zfs 2.2.2-0ubuntu9", "zfs", ""])
def test_suitable_or_unknown_file_system_passes(check, kind):
    assert check(f"image_file_system={kind}") == ([], [])


@pytest.mark.parametrize(
    ("network", "overhead"),
    [
        ({}, 0),
        ({"mode": "vxlan"}, pod_routes.vxlan_overhead("192.168.1.11")),
        ({"encryption": "wireguard"}, wireguard.overhead_bytes("192.168.1.11")),
        ({"encryption": "ipsec"}, ipsec.overhead_bytes("192.168.1.11")),
        ({"mode": "vxlan", "plugin": "flannel"}, 50),
        ({"mode": "vxlan", "plugin": "cilium"}, 0),
    ],
)
def test_mtu_must_fit_the_interface_with_the_tunnels_headers(check, network, overhead):
    assert check(network=network | {"mtu": 1500 - overhead}) == ([], [])
    [error], _ = check(network=network | {"mtu": 1501 - overhead})
    assert f"set network.mtu to {1500 - overhead} or less" in error


def test_installed_cluster_may_keep_too_large_an_mtu_but_not_change_to_one(check):
    [error], _ = check("pod_mtu=1400", installed=True, network={"mtu": 9000})
    assert check("pod_mtu=9000", installed=True, network={"mtu": 9000}) == ([], [error])


@pytest.mark.parametrize(
    ("lines", "expected"),
    [("uid=1000\nsudo_requires_tty=yes", "`Defaults:ops !requiretty`"), ("overlayfs=no", "has no overlayfs")],
)
def test_requiretty_and_a_kernel_without_overlayfs_are_named(check, lines, expected):
    [error], _ = check(lines, variables={"ansible_user": "ops"})
    assert expected in error


def test_ubuntu_26_04_is_accepted_without_warnings(check):
    lines = "os=ubuntu\nos_version=26.04"
    assert check(lines) == ([], [])
    variables = {"ansible_user": "ops", "ansible_become_password": "secret"}
    assert check(lines, variables=variables) == ([], [])


_SED = "sed -i 's/^SELINUX=.*/SELINUX=permissive/' /etc/selinux/config"


@pytest.mark.parametrize(
    ("enforce", "config", "argument", "state", "remedy"),
    [
        (1, "enforcing", "", "is enforcing", f"run as root: setenforce 0 && {_SED}"),
        (1, "permissive", "", "is enforcing", "run as root: setenforce 0"),
        (0, "Enforcing", "", "will be enforcing after the next boot", f"run as root: {_SED}"),
        (
            0,
            "permissive",
            1,
            "will be enforcing",
            "remove enforcing=1 from the kernel's command line and reboot",
        ),
    ],
)
def test_enforcing_selinux_is_refused_unless_the_machine_is_installed(
    check, enforce, config, argument, state, remedy
):
    lines = f"selinux_enforce={enforce}\nselinux_config={config}\nselinux_argument={argument}"
    [error], warnings = check(lines)
    assert error.startswith(f"cp: SELinux {state}") and error.endswith(remedy) and not warnings
    assert check(lines, installed=True) == ([], [error])


@pytest.mark.parametrize(
    "at_boot", ["selinux_config=permissive", "selinux_config=enforcing\nselinux_argument=0"]
)
def test_permissive_selinux_is_accepted(check, at_boot):
    assert check(f"selinux_enforce=0\n{at_boot}") == ([], [])


def test_checks_do_not_grow_faster_than_a_cluster_whose_nodes_route_to_each_other(tmp_path):
    def count_calls(size):
        workers = {f"w{number}": {"ansible_host": f"192.168.1.{20 + number}"} for number in range(size)}
        hosts = {"control_plane": {"cp": {"ansible_host": "192.168.1.11"}}, "workers": workers}
        children = {group: {"hosts": members} for group, members in hosts.items()}
        path = tmp_path / f"{size}.yml"
        path.write_text(yaml.safe_dump({"all": {"children": children}}))
        inventory = load.load(path)
        routes = [f"route=10.244.{number}.0/24 via 192.168.1.{20 + number}" for number in range(size)]
        facts_by_name = dict.fromkeys(workers, facts.parse(SUITABLE + "\n".join(routes)))
        # Neither cold caches nor the finalizers of other tests' objects may count.
        checks.problems(inventory, facts_by_name)
        gc.collect()
        with cProfile.Profile() as profile:
            assert checks.problems(inventory, facts_by_name) == []
        return sum(entry.callcount for entry in profile.getstats())

    assert count_calls(60) < 6 * count_calls(10)


def test_secrets_and_client_addresses_are_not_compared_with_the_cidrs(check):
    proxy = {"url": "http://proxy", "username": "a", "password": "10.244.0.1", "no_proxy": ["10.96.0.1"]}
    gateway = {"enabled": True, "trusted_proxies": ["10.244.0.2"]}
    assert check(http_proxy=proxy, gateway=gateway, api={"extra_sans": ["10.96.0.1"]}) == ([], [])


def test_control_plane_machine_needs_x86_64_v2(check):
    [error], _ = check("lacks_x86_64_v2=yes")
    assert "x86-64-v2-AES instead of kvm64" in error


@pytest.mark.parametrize(
    "lines",
    [
        "os=linuxmint\nos_version=22.1\nos_like=ubuntu debian\npython=3.12",
        "os=linuxmint\nos_version=21.3\nos_like=ubuntu debian\npython=3.10",
        "os=ubuntu\nos_version=25.10\npython=3.13",
    ],
)
def test_derivative_is_rejected_until_it_is_allowed(check, lines):
    [error], _ = check(lines)
    assert "is not supported" in error and "allow_untested_os: true" in error
    errors, [warning] = check(lines, allow_untested_os=True)
    assert not errors and "has not been tested" in warning


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("os=rocky\nos_version=10\nos_like=rhel fedora\npython=3.12", "set software.source: upstream"),
        (
            "lacks_programs=apt-get\nca_bundle=yes",
            "debian 12 without apt is not supported as a source of etcd",
        ),
        ("os=debian\nos_version=11\npython=3.9", "its Python 3.9 is too old"),
        ("python=none", "apt-get install python3"),
    ],
)
def test_system_without_apt_or_python_is_rejected_even_if_untested_ones_are_allowed(check, lines, expected):
    [error], _ = check(lines, allow_untested_os=True)
    assert expected in error and "allow_untested_os" not in error


ROCKY = "os=rocky\nos_version=9.6\npython=3.9\nca_bundle=yes\nlacks_programs=zypper apt-get"
UPSTREAM = {"source": "upstream"}


def test_other_distribution_passes_with_the_bundled_packages(check):
    assert check(f"{ROCKY} mount.nfs iscsiadm crun\nlibc=glibc 2.34", software=UPSTREAM) == ([], [])
    assert check("python=none", software={"system_packages": "bundled"}) == ([], [])


@pytest.mark.parametrize(
    ("lines", "settings", "expected"),
    [
        (
            " mount.nfs",
            {"volume_tools": ["nfs"]},
            "needs mount.nfs, which is not bundled; install it with: dnf",
        ),
        (" iscsiadm", {"volume_tools": ["iscsi"]}, "dnf install iscsi-initiator-utils"),
        ("\nlacks_programs=dnf iscsiadm", {"volume_tools": ["iscsi"]}, "zypper install open-iscsi"),
        (" dnf useradd", {}, "add it to the machine's image"),
        (" modprobe", {}, "dnf install kmod"),
        (" flock", {}, "the cluster's lock needs flock"),
        ("\nlacks_br_netfilter=yes", {}, "dnf install kernel-modules-extra-$(uname -r)"),
        (" crun", {"runtimes": {"crun": {}}}, "runtimes.crun needs crun"),
        (" swanctl", {"network": {"encryption": "ipsec"}}, "network.encryption needs swanctl"),
        ("\nsystemd_version=systemd 239 (239-82.el8)", {}, "it has systemd 239"),
        ("\nlibc=glibc 2.28", {}, "it has glibc 2.28, but containerd needs 2.34"),
        ("", {"software": UPSTREAM | {"system_packages": "distribution"}}, "software.system_packages: auto"),
        ("", {"adopted": True}, "an adoption needs the packages of a supported Debian or Ubuntu"),
    ],
)
def test_what_is_not_bundled_is_named_with_its_remedy(check, lines, settings, expected):
    [error], _ = check(ROCKY + lines, **({"software": UPSTREAM} | settings))
    assert expected in error


def test_lying_machine_cannot_make_us_parse_millions_of_routes():
    lines = ["proc_route=eth0 0001010A 00000000 1 0 0 0 00FFFFFF"] * 30_000
    assert len(list(proc_network.as_script_lines(lines))) <= host_network.MAX_ROUTES


def test_missing_ca_bundle_is_a_warning(check):
    errors, [warning] = check(ROCKY.replace("ca_bundle=yes", ""), software=UPSTREAM)
    assert not errors and "dnf install ca-certificates" in warning


def test_routed_pod_traffic_over_a_vpn_is_refused_before_the_installation(check):
    [error], _ = check("tunnel_interface=eth0")
    assert "VPN interface eth0" in error and "set network.mode: vxlan" in error
    assert check("tunnel_interface=eth0", **VXLAN) == check("tunnel_interface=tailscale0") == ([], [])
    assert check("tunnel_interface=eth0", adopted=True)[0] == []


@pytest.mark.parametrize(
    ("lines", "dns"),
    [
        ("search_domain=Home.example.\nwildcard_domain=Home.example.", {}),
        ("search_domain=home.example", {"hosts": {"*.home.example": "192.168.1.7"}}),
    ],
)
def test_search_domain_with_a_wildcard_record_is_refused_until_pods_get_another_file(check, lines, dns):
    for installed in (False, True):
        errors, warnings = check(f"search_domain=other.example\n{lines}", installed=installed, dns=dns)
        (error,) = [text for text in errors if "search domain home.example" in text]
        assert "dns.resolv_conf" in error and not warnings
    assert check(lines, dns=dns | {"resolv_conf": "nameserver 192.168.1.1"}) == ([], [])


@pytest.mark.parametrize(
    ("line", "directory"),
    [
        ("/opt/kubeforge /home/opt/kubeforge", "/home"),
        ("/etc/kubernetes /var/home/k\nreal_path=/home /var/home", "/home"),
        ("/var/lib/etcd /var/tmp/my etcd", "/var/tmp"),
    ],
)
def test_symlink_into_a_directory_that_services_cannot_see_is_rejected(check, line, directory):
    [error], _ = check(f"real_path={line}")
    assert (
        f"{line.split()[0]} leads through a symlink into {directory}, which" in error
        and "bind mount" in error
    )
    assert check(f"real_path={line}", installed=True) == ([], [error])


@pytest.mark.parametrize("line", ["/opt/kubeforge /homes/a", "/opt/kubeforge", "/other /home/a", ""])
def test_other_symlinks_pass(check, line):
    assert check(f"real_path={line}") == ([], [])
