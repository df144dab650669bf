---
# What every node has by default. test_expectations.py describes the format.
kernel forwards and filters pod traffic, also after a reboot:
  default/w1 /etc/modules-load.d/kubeforge.conf: |
    overlay
    br_netfilter
    nf_conntrack
  default/w1 /etc/sysctl.d/90-kubeforge.conf: |
    net.ipv4.ip_forward = 1
    net.bridge.bridge-nf-call-iptables = 1
    net.bridge.bridge-nf-call-ip6tables = 1
    fs.inotify.max_user_instances = 1024
    fs.inotify.max_user_watches = 500000
    vm.overcommit_memory = 1
    vm.panic_on_oom = 0
    kernel.panic = 10
    kernel.panic_on_oops = 1
  default/w1 kernel(): |
    modules=[overlay br_netfilter nf_conntrack]
    needs=[/proc/sys/net/bridge]
    sysctls.net.ipv4.ip_forward=1
    own_kernel_sysctls.kernel.panic=10
    minimums.fs.inotify.max_user_watches=262144
the distribution leaves services, routes and interfaces alone:
  default/w1 /etc/apt/apt.conf.d/52kubeforge: |
    Unattended-Upgrade::Package-Blacklist { "etcd$"; "etcd-server"; "containerd"; "moby-containerd"; "haproxy$"; "keepalived"; };
  default/w1 /etc/apt/apt.conf.d/05kubeforge: APT::Periodic::Update-Package-Lists "1";
  default/w1 /etc/needrestart/conf.d/kubeforge.conf: |
    $nrconf{override_rc}{qr(^kubelet\.service$)} = 0;
    $nrconf{override_rc}{qr(^kubeforge-firewall\.service$)} = 0;
  default/w1 /etc/systemd/networkd.conf.d/kubeforge.conf: |
    ManageForeignRoutes=no
    ManageForeignRoutingPolicyRules=no
  default/w1 /etc/NetworkManager/conf.d/kubeforge-cni.conf: unmanaged-devices+=interface-name:kubeforge*;...interface-name:cni*;...veth*
packages and services are installed:
  default/w1 packages(): |
    names=[ca-certificates iproute2 kmod procps nftables]
    names=[containernetworking-plugins iptables]
    names=[containerd|... runc|...]
    service=containerd
    names=[nftables]
    names=[nftables conntrack]
  default/w1 runtime(): |
    root=/opt/kubeforge
    omitted=[numpy]
  default/cp1 runtime(): omitted=[]
  default/cp1 users(): group=kubernetes
  default/w1 software() shell(): no ...
  default/w1 identity(): |
    identity.cluster.name=example
    identity.role=workers
firewall admits the cluster and hides the metadata service from pods:
  default/w1 firewall: |
    tcp 10250 from machines pods
    no ...anywhere
    no ...trusted...
  default/w1 /etc/kubeforge/firewall.json: |
    groups.machines=[192.0.2.11 192.0.2.12]
    groups.control=[192.0.2.11]
    forward=[10.244.0.0/16]
    services=[10.96.0.0/12]
    exposes_pods=false
    block_metadata=[10.244.0.0/16]
  default/w1 kubeforge-firewall: |
    ExecStartPre=/usr/bin/python3 -IS /etc/kubeforge/firewall.py /etc/kubeforge/firewall.json start
    ExecStart=/usr/bin/python3 -IS /etc/kubeforge/firewall.py /etc/kubeforge/firewall.json watch
    ExecReload=/usr/bin/python3 -IS /etc/kubeforge/firewall.py /etc/kubeforge/firewall.json start
    Before=kubelet.service
    After=ufw.service firewalld.service nftables.service docker.service
    no PartOf
    WantedBy=multi-user.target ufw.service ...
    reads=[/etc/kubeforge/firewall.py /etc/kubeforge/firewall.json]
containerd runs pods:
  default/w1 /etc/containerd/config.toml: |
    version=2
    oom_score=-999
    imports=[/etc/containerd/conf.d/*.toml]
    plugins.io.containerd.grpc.v1.cri.sandbox_image=localhost/kubeforge/pause...
    plugins.io.containerd.grpc.v1.cri.cni.bin_dir=/opt/cni/bin
    plugins.io.containerd.grpc.v1.cri.cni.conf_dir=/etc/cni/net.d
    plugins.io.containerd.grpc.v1.cri.registry.config_path=/etc/containerd/certs.d
    ...enable_cdi=true
    ...enable_unprivileged_ports=true
    ...enable_unprivileged_icmp=true
    no ...runtimes.nvidia...
    ...restrict_oom_score_adj=false
    ...disable_hugetlb_controller=false
    ...tolerate_missing_hugetlb_controller=true
    ...snapshotter=overlayfs
    ...default_runtime_name=runc
    ...runc.runtime_type=io.containerd.runc.v2
    ...runc.options.SystemdCgroup=true
    file 0644 root
    shared
  default/w1 upstream/w1 containerd: LimitNOFILE=1048576
  default/w1 containerd: |
    reads=[/etc/containerd/config.toml /etc/kubeforge/containerd-proxy.env]
    restarted_by=/etc/containerd/config.toml
  default/w1 ready(): names=[containerd]
  default/w1 /etc/crictl.yaml: runtime-endpoint=unix:///run/containerd/containerd.sock
  default/w1 images(): |
    images.name=localhost/kubeforge/pause:1
    images.tar=/.../images/pause.tar
  default/w1 cni_plugins(): |
    source=/usr/lib/cni
    directory=/opt/cni/bin
    required=[bridge host-local portmap]
what a removed setting left behind is removed:
  default/w1 /etc/containerd/certs.d/*/hosts.toml /etc/containerd/certs.d/*/ca.crt: tidy
  default/w1 /etc/kubeforge/containerd-proxy.env /etc/systemd/system/containerd.service.d/kubeforge-proxy.conf: absent
  default/w1 /etc/apt/apt.conf.d/99proxy-kubeforge /etc/kubernetes/kube-network-bgp.json /var/lib/kubelet/credential-providers.yaml: absent
  default/w1 prune(): |
    wanted=kubelet
    features.kube-proxy.units=[kube-proxy]
    volume_directory=/var/lib/kubeforge/volumes
    only_volumes=true
    used_while_held=[haproxy keepalived]
    no held=true
kubelet admits only authorized clients:
  default/w1 /var/lib/kubelet/config.yaml: |
    authentication.anonymous.enabled=false
    authentication.webhook.enabled=true
    authentication.x509.clientCAFile=/etc/kubernetes/pki/ca.crt
    authorization.mode=Webhook
    healthzBindAddress=127.0.0.1
    no readOnlyPort=...
    rotateCertificates=true
    serverTLSBootstrap=true
    tlsMinVersion=VersionTLS12
    tlsCipherSuites=[TLS_ECDHE_...GCM_SHA384]
    seccompDefault=true
    podPidsLimit=4096
  default/w1 /var/lib/kubelet/config.yaml /etc/kubernetes/kubelet.conf /etc/systemd/system/kubelet.service: file 0600 root
  default/w1 /var/lib/kubelet: directory 0750 root
kubelet joins and runs pods:
  default/w1 /var/lib/kubelet/config.yaml: |
    cgroupDriver=systemd
    clusterDNS=[10.96.0.10]
    clusterDomain=cluster.local
    containerRuntimeEndpoint=unix:///run/containerd/containerd.sock
    failSwapOn=false
    maxPods=110
    providerID=
    resolvConf=/etc/resolv.conf
    staticPodPath=/etc/kubernetes/manifests
    kubeReserved.memory=512Mi
    no address=...
  default/w1 kubelet: |
    --config=/var/lib/kubelet/config.yaml
    --kubeconfig=/etc/kubernetes/kubelet.conf
    --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf
    ExecStartPost=-/bin/rm --force /etc/kubernetes/bootstrap-kubelet.conf
    --node-ip=192.0.2.12
    no --node-labels=...
    no --register-with-taints=...
    After=network-online.target containerd.service crio.service cri-docker.service docker.service
    ExecStartPre=...control_plane.node.kubelet.leave_runtime.../opt/kubeforge/venv/bin/python3 "unix:///run/containerd/containerd.sock"
    ExecStopPost=-...stopping.../opt/kubeforge/venv/bin/python3 -I -m control_plane.node.kubelet.stop_pods...--shutdown 0s
    KillMode=process
    Delegate=yes
  default/w1 /etc/kubernetes/bootstrap-kubelet.conf: file 0600 root
  default/cp1 kubelet: --register-with-taints=node-role.kubernetes.io/control-plane:NoSchedule
kube-proxy and kube-network:
  default/w1 /etc/kubernetes/kube-proxy.yaml: |
    mode=nftables
    clientConnection.kubeconfig=/etc/kubernetes/kube-proxy.conf
    bindAddress=0.0.0.0
    healthzBindAddress=0.0.0.0:10256
    metricsBindAddress=127.0.0.1:10249
    ipvs.strictARP=true
    no conntrack...
    no detectLocal...
  default/w1 kube-proxy: --config=/etc/kubernetes/kube-proxy.yaml
  default/w1 kube-network: |
    --mode=routes
    --cni-bin-dir=/opt/cni/bin
    --cni-conf-dir=/etc/cni/net.d
    no --mtu=...
    no --vxlan-...
    no --encryption=...
    no --load-balancer-...
    ReadWritePaths=/etc/cni/net.d -/etc/swanctl
    RuntimeDirectory=kube-network
    RuntimeDirectoryPreserve=yes
  default/w1 /etc/tmpfiles.d/kubeforge-network.conf: r! /etc/cni/net.d/10-kubeforge.conflist
  default/w1 bird: no ...
services know their node:
  examples/w1 kubelet kube-proxy kube-network node-storage log-shipper: --hostname-override=w1
  ha/cp2 cluster-dns metrics-server cluster-backup: --hostname-override=cp2
services are restarted when they hang or leak:
  default/cp1 kube-apiserver kube-scheduler kube-controller-manager kubelet kube-proxy kube-network cluster-dns: |
    Type=notify
    WatchdogSec=60
    WatchdogSignal=SIGKILL
    TimeoutStartSec=600
    LimitNOFILE=1048576
    Wants=network-online.target
    --v=2
  default/cp1 kube-scheduler kube-controller-manager: MemoryMax=50%
  ha/cp2 kubelet kube-proxy kube-network cluster-dns gateway node-storage log-shipper metrics-server cloud-controller-manager: |
    MemoryMax=25%
    OOMPolicy=continue
    RuntimeDirectory=%N-memory-guard
    RuntimeDirectoryPreserve=restart
    Environment=KUBEFORGE_MEMORY_GUARD_FILE=%t/%N-memory-guard/records.json
  default/cp1 etcd: no WatchdogSec=...
certificates are renewed:
  default/w1 kubeforge-renewal: |
    ExecStart=/opt/kubeforge/venv/bin/python3 -I -m control_plane.node.certificate_renewal --renew-before=2592000
    Environment=CERTIFICATE_LIFETIME_SECONDS=31536000
    ReadWritePaths=/etc/kubernetes
    RestartSec=10min
    state=started
a run ends when its services are ready:
  default/w1 ready(): |
    names=[containerd kubelet kube-proxy kube-network node-storage]
    no held=true
  default/w1 rollout(): |
    operation=begin
    no operation=finish
systemd learns when a service is ready:
  ha/cp2 etcd gateway gateway-haproxy node-storage log-shipper metrics-relay metrics-server kube-network-keepalived: Type=notify
  ha/cp2 kube-network-keepalived: NotifyAccess=all
  default/w1 kubeforge-firewall: |
    Restart=on-failure
    ReloadPropagatedFrom=nftables.service
announcers start once kube-network has written their configuration:
  examples/w1 kube-network-bird: |
    ConditionFileNotEmpty=/run/kube-network/bird.conf
    ReadWritePaths=/run/kube-network
  examples/w1 kube-network-keepalived: |
    ConditionFileNotEmpty=/run/kube-network/keepalived.conf
    ExecReload=/bin/kill -HUP $MAINPID
    --dont-fork
    RuntimeDirectory=kube-network-keepalived
    ReadWritePaths=/run/kube-network-keepalived
    ReadWritePaths=/run/kube-network
  examples/w1 /etc/kubeforge/address_guard.py: file 0644 root
nodes have the directories and the CA that configuration files name:
  default/w1 /etc/kubernetes/manifests /etc/cni/net.d /etc/containerd/certs.d: directory 0755 root
  default/w1 kubelet: reads=/etc/kubernetes/pki/ca.crt
  examples/w1 log-shipper: RequiresMountsFor="/var/log/log-shipper"
