---
# What depends on the kind of machine, on its facts and on the cluster's state. test_expectations.py describes the format.
roles run in the order of their dependencies:
  default/w1 roles: "[base python_services cni containerd kube_network kubelet kube_proxy renewal node_storage]"
  ha/cp2 roles: "[base etcd python_services kube_apiserver keepalived haproxy kube_scheduler kube_controller_manager cni ...]"
  default/cp1 roles: "[... renewal node_storage cluster_dns metrics_server cluster_backup]"
  upstream/e1 roles: "[base etcd]"
  upstream/lb1 roles: "[base haproxy]"
machines without pods get nothing for them:
  upstream/e1 upstream/lb1 /etc/sysctl.d/90-kubeforge.conf: no kernel.panic...
  upstream/e1 upstream/lb1 /etc/kubeforge/firewall.json: |
    forward=[]
    block_metadata=[]
  upstream/lb1 packages(): names=[ca-certificates iproute2 kmod procps]
  upstream/lb1 kernel(): modules=[overlay br_netfilter nf_conntrack]
API server uses separate etcd machines and load balancers:
  upstream/cp1 kube-apiserver: |
    --etcd-servers=https://192.0.2.13:2379
    --bind-address=0.0.0.0
  upstream/cp1 firewall: tcp 6443 from machines pods
  upstream/e1 /etc/kubeforge/firewall.json: groups.control=[192.0.2.11 192.0.2.13]
  upstream/lb1 /etc/haproxy/haproxy.cfg: server cp1 192.0.2.11:6443
services listen on IPv6:
  ipv6/cp1 etcd: |
    --listen-client-urls=https://127.0.0.1:2379,https://[2001:db8::11]:2379
    guard=...https://[2001:db8::12]:2379 ...
  ipv6/cp1 kube-apiserver: --etcd-servers=https://[2001:db8::11]:2379,https://[2001:db8::12]:2379,https://[2001:db8::13]:2379
  ipv6/cp1 kube-scheduler kube-controller-manager metrics-server metrics-relay: "--bind-address=::"
  ipv6/cp1 examples/w1 /etc/kubernetes/kube-proxy.yaml: |
    bindAddress=::
    healthzBindAddress=[::]:10256
a machine outside the cloud is not initialized by it:
  aws/w1 kubelet: no --cloud-provider=...
  aws/w1 /var/lib/kubelet/config.yaml: providerID=kubeforge://example/w1
every supported system is accepted:
  default/cp1 ha/cp2 conflicting/cp1 examples/cp1 upstream/cp1 assert(): passed=true
Ubuntu:
  conflicting/w1 /var/lib/kubelet/config.yaml: resolvConf=/run/systemd/resolve/resolv.conf
  examples/w1 shell(): script=...systemctl reload NetworkManager...
containerd 2 has a different configuration:
  ha/cp2 upstream/w1 /etc/containerd/config.toml: |
    version=3
    plugins.io.containerd.cri.v1.images.registry.config_path=/etc/containerd/certs.d
    plugins.io.containerd.cri.v1.images.snapshotter=overlayfs
    no plugins.io.containerd.grpc...
    no ...sandbox_image=...
  ha/cp2 /etc/containerd/config.toml: plugins.io.containerd.cri.v1.runtime.cni.bin_dir=/opt/cni/bin
a machine keeps a newer containerd of its own:
  docker/cp1 /etc/containerd/config.toml: version=4
  docker/cp1 /etc/systemd/system/containerd.service: no file ...
  docker/cp1 /etc/systemd/system/containerd.service.d/kubeforge.conf: LimitNOFILE=1048576
runc from a release gets the host's AppArmor profile:
  upstream/w1 containerd: AppArmorProfile=-runc
etcd runs on ARM:
  upstream/e1 etcd: Environment=ETCD_UNSUPPORTED_ARCH=arm64
a container leaves the host's kernel alone:
  local/cp1 /etc/sysctl.d/90-kubeforge.conf: |
    net.ipv4.ip_forward = 1
    no fs.inotify...
    no kernel.panic...
  local/cp1 /etc/kubernetes/kube-proxy.yaml: conntrack.maxPerCore=0
  local/cp1 /etc/containerd/config.toml: |
    oom_score=0
    ...restrict_oom_score_adj=true
a kernel without the hugetlb controller:
  conflicting/w1 /etc/containerd/config.toml: ...disable_hugetlb_controller=true
the control plane reserves an eighth of the memory, from 1 to 4 GiB, and at most half:
  conflicting/cp1 /var/lib/kubelet/config.yaml: kubeReserved.memory=512Mi
  default/cp1 /var/lib/kubelet/config.yaml: kubeReserved.memory=1024Mi
  examples/cp1 /var/lib/kubelet/config.yaml: kubeReserved.memory=2048Mi
  ha/cp2 /var/lib/kubelet/config.yaml: kubeReserved.memory=4096Mi
a worker reserves a sixteenth of the memory, from 512 MiB to 2 GiB, and at most a quarter:
  conflicting/w1 /var/lib/kubelet/config.yaml: kubeReserved.memory=256Mi
  default/w1 /var/lib/kubelet/config.yaml: kubeReserved.memory=512Mi
  ha/w1 /var/lib/kubelet/config.yaml: kubeReserved.memory=2048Mi
a small machine's services still get 512 MiB:
  conflicting/cp1 kubelet: MemoryMax=512M
  conflicting/cp1 kube-scheduler: MemoryMax=50%
directories that others own are avoided:
  single/cp1 gateway gateway-haproxy: StateDirectory=kubeforge-gateway
  single/cp1 gateway: --state-dir=/var/lib/kubeforge-gateway
  single/cp1 log-shipper: --folder=/var/log/kubeforge-log-shipper
a node renews the certificates that were revoked:
  examples/w1 kubeforge-renewal: Environment=CERTIFICATES_REVOKED_UNTIL=1700000000
  examples/cp1 default/w1 kubeforge-renewal: no Environment=CERTIFICATES_REVOKED_UNTIL=...
API server verifies kubelets once they all have serving certificates:
  ha/cp2 kube-apiserver: --kubelet-certificate-authority=/etc/kubernetes/pki/ca.crt
  default/cp1 kube-apiserver: no --kubelet-certificate-authority=...
a cluster of the first release keeps its DNS port, but gets the new hash and hardening:
  single/cp1 kubelet: no --legacy-container-hash=...
  single/cp1 cluster-dns: no --port=...
  single/cp1 kube-apiserver: --audit-log-path=/var/log/kube-apiserver/audit.log
a second run has no token, and stops or reloads nothing:
  single/cp1 /etc/kubernetes/bootstrap-kubelet.conf: absent
  single/cp1 haproxy shell(): no ...
an open adoption changes no firewall:
  adopted/cp1 /etc/kubeforge/firewall.json: rules=[]
  adopted/cp1 /etc/kubernetes/pki/adopted/audit.yaml: file 0600 kube-apiserver
both pod CIDRs work during a migration:
  moving-pods/cp1 kube-network cluster-dns: --cluster-cidr=10.244.0.0/16,172.20.0.0/16
  moving-pods/cp1 /etc/kubeforge/firewall.json: |
    forward=[10.244.0.0/16 172.20.0.0/16]
    groups.pods=[10.244.0.0/16 172.20.0.0/16]
    block_metadata=[10.244.0.0/16 172.20.0.0/16]
  moving-pods/cp1 kube-controller-manager: |
    --cluster-cidr=10.244.0.0/16
    --allocate-node-cidrs=false
  moving-pods/cp1 /etc/kubernetes/kube-proxy.yaml: |
    clusterCIDR=10.244.0.0/16
    detectLocalMode=BridgeInterface
    detectLocal.bridgeInterface=cni0
both API addresses work during a migration:
  moving-api/cp1 /etc/haproxy/haproxy.cfg: |
    bind 192.0.2.9:6443 transparent
    bind 192.0.2.8:7443 transparent
  moving-api/cp1 /etc/keepalived/keepalived.conf: |
    192.0.2.9/32...
    192.0.2.8/32...
    .../32 dev ens3
  moving-api/cp1 keepalived: reload=true
a member that has just joined etcd is not restarted:
  custom/cp1 etcd: restarted_by=[]
a feature that is leaving stays until its wave has stopped it:
  custom/cp1 prune(): wanted=logs
roles take variables that only users of the collection set:
  custom/cp1 kube-apiserver: |
    --secure-port=443
    AmbientCapabilities=CAP_NET_BIND_SERVICE
  custom/cp1 /etc/kubeforge/firewall.json: groups.trusted=[198.51.100.0/24]
  custom/cp1 firewall: |
    all from trusted
    tcp 8443 from anywhere
    tcp 8080 from anywhere
a rollout waits for restarts, and for changes that other machines hold back:
  removed/cp1 rollout(): operation=finish
  removed/cp1 ready() prune(): held=true
a role removes its service on request:
  removed/cp1 cluster-dns metrics-server cloud-controller-manager node-storage gateway gateway-haproxy metrics-relay log-shipper: |
    state=stopped
    no program=...
  removed/cp1 cluster-backup.timer: state=stopped
  removed/cp1 /etc/kubernetes/cluster-dns.conf /etc/kubernetes/metrics-server.conf /etc/kubernetes/pki/metrics-server.key: absent
  removed/cp1 /etc/kubernetes/cloud-controller-manager.conf /etc/kubernetes/cloud.conf /etc/kubernetes/node-storage.conf: absent
  removed/cp1 /etc/kubernetes/gateway.conf /var/lib/gateway /etc/kubernetes/metrics-relay.conf: absent
  removed/cp1 /etc/kubernetes/log-shipper.json /var/log/log-shipper: absent
  removed/cp1 shell(): script=...still has volumes...
  upstream/w1 /var/lib/gateway: no absent
