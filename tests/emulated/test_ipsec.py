"""Pod traffic over kernel IPsec in an emulated machine, because few test hosts support it.

Two machines with one pod each are namespaces in it, with the files that kube-network writes.
``tests/component/network/test_network_ipsec.py`` tests its other uses of strongSwan on any kernel.
"""

import datetime
import re
import shutil
from pathlib import Path

import pytest

from control_plane.lib.tls import certificates
from control_plane.node.network import ipsec
from tests.component.network.ipsec_config import CONFIG, PLUGINS, node_client_config
from tests.emulated import emulated_machine

_MODULES = "veth bridge esp4 esp6 xfrm_user nf_tables nft_xfrm nft_chain_nat nft_masq"
_SCRIPT = """
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
modprobe -a {modules}
for name in m1 m2 p1 p2 outside; do ip netns add $name; ip -n $name link set lo up; done
ip link add eth0 netns m1 type veth peer name eth0 netns m2
for n in 1 2; do
  ip netns exec m$n sysctl -qw net.ipv4.ip_forward=1
  ip -n m$n address add 10.232.0.$n/24 dev eth0
  ip -n m$n link add cni0 type bridge
  ip -n m$n address add 10.245.$n.1/24 dev cni0
  ip -n m$n link add pod type veth peer name eth0 netns p$n
  ip -n m$n link set pod master cni0 up
  ip -n p$n address add 10.245.$n.2/24 dev eth0
  for name in m$n p$n; do ip -n $name link set eth0 up; done
  ip -n m$n link set cni0 up
  ip -n m$n route add 10.245.$((3 - n)).0/24 via 10.232.0.$((3 - n))
  ip -n p$n route add default via 10.245.$n.1
done
ip -n m1 link add outside type veth peer name eth0 netns outside
ip -n m1 address add 10.99.0.1/24 dev outside
ip -n outside address add 10.99.0.2/24 dev eth0
ip -n m1 link set outside up
ip -n outside link set eth0 up
ip -n outside route add default via 10.99.0.1
# As kube-proxy does it for who comes by a NodePort.
ip netns exec m1 nft 'add table ip t; add chain ip t c {{ type nat hook postrouting priority srcnat; }}; \
  add rule ip t c ip saddr 10.99.0.0/24 masquerade'
for name in m2 p2; do ip netns exec $name busybox httpd -p 8080 -h {folder}; done
ask() {{
  ip netns exec $2 curl -sf --max-time 5 http://$3:8080/said >/dev/null && echo "$1: yes" || echo "$1: no"
}}
for n in 1 2; do
  export STRONGSWAN_CONF={folder}/$n/strongswan.conf SWANCTL_DIR={folder}/$n
  ip netns exec m$n {program} &
  until [ -S /run/$n.vici ]; do sleep 0.2; done
  ip netns exec m$n swanctl --load-all --noprompt >/dev/null 2>&1
  ip netns exec m$n nft -f {folder}/$n/guard
done
for try in $(seq 60); do
  [ $(ip -n m1 xfrm state | grep -c 'proto esp') -ge 6 ] && break
  sleep 1
done
ask 'pod to pod' p1 10.245.2.2
ask 'machine to pod' m1 10.245.2.2
ask 'outside to pod' outside 10.245.2.2
ip -n m1 route get 10.232.0.2 | grep -q 'src 10.232.0.1 ' && echo 'own address: yes'
kill -9 $(pidof charon-systemd)
for name in m1 m2; do ip -n $name xfrm policy flush; ip -n $name xfrm state flush; done
ask 'unencrypted, pod to pod' p1 10.245.2.2
ask 'unencrypted, machine to pod' m1 10.245.2.2
ask 'unencrypted, machine to machine' m1 10.232.0.2
"""


def test_ipsec_encrypts_pod_traffic_only(tmp_path: Path) -> None:
    kernel = emulated_machine.find_kernel_with_module("esp4")
    if kernel is None or not shutil.which("swanctl"):
        pytest.skip(
            "needs strongSwan, qemu-system-x86_64, busybox and in /boot a kernel with the module esp4"
        )
    now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=2)
    ca = certificates.create_ca("cluster", "ecdsa-p256", lifetime, now)
    peers = [ipsec.Peer(f"n{number}", f"10.232.0.{number}", (f"10.245.{number}.0/24",)) for number in (1, 2)]
    (tmp_path / "said").write_text("yes")
    for number, (local, remote) in enumerate((peers, peers[::-1]), 1):
        directory = tmp_path / str(number)
        ipsec.write(directory, ipsec.strongswan_files(local, (remote,), node_client_config(local.name, ca)))
        (directory / "guard").write_text(ipsec.render_unencrypted_drop_rules([remote]))
        (directory / "swanctl.conf").write_text("include conf.d/*.conf\n")
        config = CONFIG.format(folder=directory, socket=f"/run/{number}.vici", plugins=PLUGINS)
        (directory / "strongswan.conf").write_text(config)
    script = _SCRIPT.format(modules=_MODULES, folder=tmp_path, program="/usr/sbin/charon-systemd")
    output = emulated_machine.run(kernel, script, tmp_path, seconds=900)
    assert re.findall(r"^(.+): (yes|no)\r?$", output, re.MULTILINE) == [
        ("pod to pod", "yes"),
        ("machine to pod", "yes"),
        ("outside to pod", "yes"),
        ("own address", "yes"),
        ("unencrypted, pod to pod", "no"),
        ("unencrypted, machine to pod", "no"),
        ("unencrypted, machine to machine", "yes"),
    ], output
