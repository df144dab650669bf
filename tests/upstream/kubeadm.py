"""Installs a cluster on local machines with the real kubeadm.

With `default`, it has no further flags, and the etcd 3.7 that kubeadm 1.37 installs.
With `kubespray`, it gets kubespray's layout: etcd as a unit with its own CA and data directory,
certificates in /etc/kubernetes/ssl, a kubelet unit without drop-ins, and an authorization configuration file.
"""

import base64
import json
import secrets
import subprocess

import yaml

from kubeforge.config import software
from kubeforge.providers.local import podman_containers
from kubeforge.software.bundle import images
from tests.e2e.cluster import ON_THIS_DISK, Cluster, run
from tests.support import releases
from tests.upstream import kubeadm_images

_CONTAINERD = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.PAUSE}"
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
"""
_UNIT = "[Install]\nWantedBy=multi-user.target\n[Service]\nRestart=always\nRestartSec=1\n"
_KUBELET = """[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStart=
ExecStart=/usr/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \\
  --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
"""
COREFILE = ".:53 {\n  health\n  ready\n  kubernetes cluster.local in-addr.arpa\n}\n"
_API = "kubeadm.k8s.io/v1beta4"
_ETCD = "/etc/ssl/etcd/ssl"


class Kubeadm:
    """Machines named cp* are the control plane, w* are workers, and lb1 is a load balancer."""

    def __init__(self, servers, archives, *, kubespray, default=False):
        self.servers, self.kubespray, self.default = servers, kubespray, default
        self.nodes = [name for name in servers.addresses if name != "lb1"]
        self.endpoint = f"{servers.addresses.get('lb1', servers.addresses['cp1'])}:6443"
        self.pki = f"/etc/kubernetes/{'ssl' if kubespray else 'pki'}"
        self._etcd_version, self._etcd, libraries = self._find_etcd(archives)
        self._images = kubeadm_images.build_image_archives(self._etcd, self._etcd_version, libraries)
        self._token, self._key = f"abcdef.{secrets.token_hex(8)}", secrets.token_hex(32)

    def _find_etcd(self, archives):
        """Returns etcd's version, its program, and the libraries that it needs by path."""
        version = software.etcd_versions()[3, 7] if self.default else software.Versions().etcd
        return version, kubeadm_images.etcd_binary(archives, version), {}

    def _exec_command(self, machine, script):
        return [
            *podman_containers.PODMAN,
            "exec",
            "-i",
            podman_containers.container_name(self.servers.name, machine),
            "sh",
            "-ec",
            script,
        ]

    def shell(self, machine, script):
        return run(*self._exec_command(machine, script), seconds=400).stdout

    def write(self, machine, path, content, mode="600"):
        script = f"mkdir -p $(dirname {path}); cat >{path}; chmod {mode} {path}"
        subprocess.run(
            self._exec_command(machine, script),
            input=content.encode() if isinstance(content, str) else content,
            check=True,
        )

    def install(self, cluster: Cluster):
        """Creates the cluster, and gives `cluster` kubeadm's own admin.conf."""
        if "lb1" in self.servers.addresses:
            self._set_up_load_balancer()
        for name in self.nodes:
            self.prepare_machine(name)
            verb = "init --upload-certs" if name == "cp1" else "join"
            self.shell(name, f"kubeadm {verb} --config /etc/kubeadm.yaml")
        cluster.kubeconfig.write_text(self.shell("cp1", "cat /etc/kubernetes/admin.conf"))
        cluster.kubectl(
            "-n", "kube-system", "patch", "cm/coredns", "-p", json.dumps({"data": {"Corefile": COREFILE}})
        )
        cluster.wait("nodes", "--all", condition="jsonpath={.spec.podCIDR}")
        cidrs = {node["metadata"]["name"]: node["spec"]["podCIDR"] for node in cluster.get("nodes")["items"]}
        for name, cidr in cidrs.items():
            self.configure_cni(name, cidr)
            self.add_pod_routes(name, cidrs)
        cluster.wait("pods", "--all", condition="condition=Ready", namespace="kube-system", seconds=180)

    def _set_up_load_balancer(self):
        text = "listen api\n bind :6443\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n"
        text += " option redispatch 1\n option httpchk GET /readyz\n"
        for name in filter(lambda name: name.startswith("cp"), self.nodes):
            text += f" server {name} {self.servers.addresses[name]}:6443 check check-ssl verify none\n"
        self.write("lb1", "/etc/haproxy/haproxy.cfg", text)
        self.shell("lb1", "systemctl restart haproxy")

    def prepare_machine(self, name):
        """Installs the programs, images and configuration that `kubeadm init` or `join` needs."""
        self.write(name, "/etc/kubeadm.yaml", yaml.safe_dump_all(self._kubeadm_configuration(name)))
        for program in ("kubeadm", "kubelet"):
            self.write(name, f"/usr/bin/{program}", (releases.UPSTREAM / program).read_bytes(), "755")
        self.write(name, "/etc/containerd/config.toml", _CONTAINERD)
        if self.kubespray:
            self.write(name, "/etc/systemd/system/kubelet.service", _UNIT + _KUBELET)
            self.shell(name, f"mkdir -p {self.pki}; ln -s {self.pki} /etc/kubernetes/pki")
        else:
            self.write(name, "/lib/systemd/system/kubelet.service", f"{_UNIT}ExecStart=/usr/bin/kubelet\n")
            self.write(name, "/usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf", _KUBELET)
        self.shell(
            name,
            "sysctl -w net.ipv4.ip_forward=1; systemctl enable kubelet; systemctl enable --now containerd",
        )
        for_all, for_control_plane = self._images
        for archive in for_all + (for_control_plane if name.startswith("cp") else []):
            self.write(name, "/tmp/image.tar", archive.read_bytes())
            self.shell(name, "ctr -n k8s.io images import /tmp/image.tar; rm /tmp/image.tar")
        if name.startswith("cp"):
            for flag, content in self._api_server_config_files().items():
                self.write(name, f"/etc/policies/{flag}.yaml", yaml.safe_dump(content))
            if self.kubespray:
                self._install_host_etcd(name)

    def _api_server_config_files(self):
        """The API server's configuration files, by flag."""
        if self.default:
            return {}
        keys = {"keys": [{"name": "key", "secret": base64.b64encode(bytes.fromhex(self._key)).decode()}]}
        version = {"apiVersion": "apiserver.config.k8s.io/v1"}
        resources = [{"resources": ["secrets"], "providers": [{"secretbox": keys}, {"identity": {}}]}]
        rules = [{"level": "Metadata", "verbs": ["delete"]}]
        files = {
            "encryption-provider-config": {
                **version,
                "kind": "EncryptionConfiguration",
                "resources": resources,
            },
            "audit-policy-file": {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules},
        }
        if self.kubespray:
            authorizers = [{"type": mode, "name": mode.lower()} for mode in ("Node", "RBAC")]
            files["authorization-config"] = {
                **version,
                "kind": "AuthorizationConfiguration",
                "authorizers": authorizers,
            }
        return files

    def _install_host_etcd(self, name):
        address = self.servers.addresses[name]
        self.write(name, "/usr/local/bin/etcd", self._etcd, "755")
        request = "openssl req -x509 -newkey rsa:2048 -nodes -days 3650"
        self.shell(
            name,
            f"mkdir -p {_ETCD}; cd {_ETCD}; {request} -subj /CN=etcd-ca -keyout ca-key.pem -out ca.pem; "
            f"{request} -subj /CN=member -CA ca.pem -CAkey ca-key.pem -keyout member-key.pem -out member.pem "
            f"-addext subjectAltName=IP:{address},IP:127.0.0.1",
        )
        client, peer = f"https://{address}:2379", f"https://{address}:2380"
        lines = [
            "NAME=etcd1",
            "DATA_DIR=/srv/etcd",
            "PROXY=off",
            "AUTO_COMPACTION_RETENTION=8",
            "METRICS=basic",
        ]
        lines += ["EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s", f"INITIAL_CLUSTER=etcd1={peer}"]
        lines += [f"ADVERTISE_CLIENT_URLS={client}", f"LISTEN_CLIENT_URLS={client},https://127.0.0.1:2379"]
        lines += [f"INITIAL_ADVERTISE_PEER_URLS={peer}", f"LISTEN_PEER_URLS={peer}"]
        for prefix in ("", "PEER_"):
            lines += [f"{prefix}TRUSTED_CA_FILE={_ETCD}/ca.pem", f"{prefix}CERT_FILE={_ETCD}/member.pem"]
            lines += [f"{prefix}KEY_FILE={_ETCD}/member-key.pem", f"{prefix}CLIENT_CERT_AUTH=True"]
        self.write(name, "/etc/etcd.env", "".join(f"ETCD_{line}\n" for line in lines))
        unit = f"{_UNIT}Type=notify\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\n"
        self.write(name, "/etc/systemd/system/etcd.service", unit)
        self.shell(name, "umount /var/lib/etcd; systemctl enable --now etcd")

    def _kubeadm_configuration(self, name):
        address = self.servers.addresses[name]
        registration = {"imagePullPolicy": "Never", "ignorePreflightErrors": ["all"]}
        node = {
            "apiVersion": _API,
            "nodeRegistration": registration | {"kubeletExtraArgs": _extra_args({"node-ip": address})},
        }
        control_plane = {"localAPIEndpoint": {"advertiseAddress": address}, "certificateKey": self._key}
        if name != "cp1":
            token = {
                "apiServerEndpoint": self.endpoint,
                "token": self._token,
                "unsafeSkipCAVerification": True,
            }
            join = node | {"kind": "JoinConfiguration", "discovery": {"bootstrapToken": token}}
            return [join | ({"controlPlane": control_plane} if name.startswith("cp") else {})]
        flags = {flag: f"/policies/{flag}.yaml" for flag in self._api_server_config_files()}
        flags |= {} if self.default else {"audit-log-path": "/audit.log"}
        etcd = {"local": {"imageTag": f"{self._etcd_version}-0"}}
        if self.kubespray:
            files = {
                "caFile": f"{_ETCD}/ca.pem",
                "certFile": f"{_ETCD}/member.pem",
                "keyFile": f"{_ETCD}/member-key.pem",
            }
            etcd = {"external": {"endpoints": [f"https://{address}:2379"], **files}}
            flags |= {
                "anonymous-auth": "True",
                "profiling": "False",
                "storage-backend": "etcd3",
                "bind-address": "::",
            }
            flags |= {
                "endpoint-reconciler-type": "lease",
                "enable-aggregator-routing": "False",
                "event-ttl": "1h0m0s",
            }
        volume = {"name": "policies", "hostPath": "/etc/policies", "mountPath": "/policies"}
        return [
            node | control_plane | {"kind": "InitConfiguration", "bootstrapTokens": [{"token": self._token}]},
            {
                "apiVersion": _API,
                "kind": "ClusterConfiguration",
                "kubernetesVersion": f"v{releases.upstream_version()}",
                "controlPlaneEndpoint": self.endpoint,
                "certificatesDir": self.pki,
                "imageRepository": kubeadm_images.REPOSITORY,
                "networking": {"podSubnet": "10.244.0.0/16"},
                "apiServer": {
                    "extraArgs": _extra_args(flags),
                    "extraVolumes": [] if self.default else [volume],
                    "certSANs": ["api.test"],
                },
                "etcd": etcd,
                "dns": {"imageTag": "test"},
            },
            {
                "apiVersion": "kubelet.config.k8s.io/v1beta1",
                "kind": "KubeletConfiguration",
                "cgroupDriver": "cgroupfs",
                "failSwapOn": False,
                "evictionHard": ON_THIS_DISK["eviction_hard"],
                "imageGCHighThresholdPercent": 100,
            },
            {
                "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
                "kind": "KubeProxyConfiguration",
                "conntrack": {"maxPerCore": 0},
            },
        ]

    def configure_cni(self, name, cidr):
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": cidr}}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        self.write(name, "/etc/cni/net.d/10-pods.conflist", json.dumps(network))

    def add_pod_routes(self, name, cidrs):
        addresses = self.servers.addresses
        if routes := [f"ip route add {cidrs[peer]} via {addresses[peer]}" for peer in cidrs if peer != name]:
            self.shell(name, "; ".join(routes))


def _extra_args(flags):
    return [{"name": name, "value": value} for name, value in flags.items()]
