---
# What each setting does on the machines. test_expectations.py describes the format, and clusters.py has the values.
name:
  examples/cp1 kube-controller-manager cloud-controller-manager cluster-backup: --cluster-name=walk
  examples/cp1 etcd: --initial-cluster-token=walk
provider:
  local/cp1 kube-apiserver: Environment=KUBEFORGE_APISERVER_WORKERS=1
  local/cp1 /var/lib/kubelet/config.yaml: imageGCHighThresholdPercent=100
  aws/cp1 cloud-controller-manager: --cloud-provider=aws
  gcp/cp1 cloud-controller-manager: --cloud-provider=gcp
  azure/cp1 cloud-controller-manager: --cloud-provider=azure
  aws/cp1 aws/work-1 gcp/cp1 azure/cp1 kubelet: --cloud-provider=external
  aws/work-1 /var/lib/kubelet/config.yaml: providerID=aws:///work-1
  aws/work-1 firewall: tcp 10256 from machines
  aws/cp1 roles: no node_storage
cloud.region:
  aws/work-1 kubelet: --node-labels=...topology.kubernetes.io/region=eu-central-1,topology.kubernetes.io/zone=eu-central-1a
  azure/cp1 /etc/kubernetes/cloud.conf: location=westeurope
cloud.project:
  gcp/cp1 /etc/kubernetes/cloud.conf: project-id = ...testing-1...
cloud.subscription:
  azure/cp1 /etc/kubernetes/cloud.conf: subscriptionId=00000000-0000-0000-0000-000000000001
cloud.network cloud.access.nodes_from:
  aws/work-1 /etc/kubeforge/firewall.json: |
    groups.machines=[10.80.0.0/18 192.0.2.0/24]
    groups.control=[10.80.0.0/18]
cloud.pools:
  aws/work-1 kubelet: |
    --node-labels=...tier=web...
    --register-with-taints=web:NoSchedule
  aws/work-1 /var/lib/kubelet/config.yaml: maxPods=30
cloud.registries:
  aws/work-1 kubelet: |
    --image-credential-provider-bin-dir=/opt/kubeforge/venv/bin
    --image-credential-provider-config=/var/lib/kubelet/credential-providers.yaml
  aws/work-1 /var/lib/kubelet/credential-providers.yaml: |
    apiVersion=kubelet.config.k8s.io/v1
    kind=CredentialProviderConfig
    providers.apiVersion=credentialprovider.kubelet.k8s.io/v1
    providers.name=cloud-credential-provider
    providers.args=[aws]
    providers.matchImages=[123456789012.dkr.ecr.eu-central-1.amazonaws.com]
    file 0600 root
    no absent
  aws/w1 gcp/cp1 kubelet: still no --image-credential-provider...
datastore:
  conflicting/cp1 single/cp1 kube-apiserver: |
    --datastore=sqlite:///var/lib/kube-apiserver/state.db
    no --etcd-...
  conflicting/cp1 roles: no etcd
  conflicting/cp1 /etc/kubernetes/pki/etcd/ca.key: no file ...
  single/cp1 cluster-backup: |
    --datastore=sqlite:///var/lib/kube-apiserver/state.db
    still no --etcd-...
software.source software.versions.etcd:
  upstream/e1 etcd: |
    program=/opt/kubeforge/software/etcd-3.7.0/etcd
    --feature-gates=InitialCorruptCheck=true
    no --experimental-...
  upstream/e1 software(): packages.directory=/opt/kubeforge/software/etcd-3.7.0
  upstream/e1 packages(): no names=etcd...
  upstream/e1 users(): names=[etcd]
  upstream/e1 /usr/local/bin/etcdctl /usr/local/bin/etcdutl: |
    file 0755 root
    shared
    exec /opt/kubeforge/software/etcd-3.7.0/...
software.versions.containerd software.versions.runc:
  upstream/w1 software(): |
    packages.directory=/opt/kubeforge/software/containerd-2.1.4
    packages.directory=/opt/kubeforge/software/runc-1.3.1
    service=containerd
  upstream/w1 packages(): no names=containerd|...
  upstream/w1 containerd: |
    program=/opt/kubeforge/software/containerd-2.1.4/containerd
    Environment=PATH=/opt/kubeforge/software/containerd-2.1.4:/opt/kubeforge/software/runc-1.3.1:/usr/local/sbin:...
    Type=notify
    KillMode=process
    Delegate=yes
    OOMScoreAdjust=-999
    still LimitNOFILE=1048576
    TasksMax=infinity
  upstream/w1 /usr/local/bin/ctr: file 0755 root
  upstream/w1 /etc/containerd/config.toml: plugins.io.containerd.cri.v1.runtime.cni.bin_dirs=[/opt/cni/bin]
software.system_packages:
  bundled/cp1 haproxy gateway-haproxy: program=/opt/kubeforge/base/tree/bin/haproxy
  bundled/cp1 keepalived kube-network-keepalived: program=/opt/kubeforge/base/tree/bin/keepalived
  bundled/cp1 kubeforge-firewall: program=/opt/kubeforge/base/tree/bin/python3
  bundled/cp1 kubelet kube-proxy kube-network gateway keepalived kubeforge-firewall: Environment=PATH=/opt/kubeforge/base/tree/bin:...
  bundled/cp1 containerd: Environment=PATH=...:/opt/kubeforge/bin:...
  bundled/cp1 /etc/keepalived/keepalived.conf: script "/usr/bin/env /opt/kubeforge/base/tree/bin/pgrep --exact haproxy"
  bundled/cp1 /opt/bin/etcdctl /opt/bin/ctr: file 0755 root
  bundled/cp1 /etc/apt/apt.conf.d/52kubeforge: no file ...
  bundled/cp1 users(): names=[haproxy]
software.versions.cni_plugins:
  upstream/w1 software(): packages.directory=/opt/kubeforge/software/cni_plugins-1.8.0
  upstream/w1 cni_plugins(): source=/opt/kubeforge/software/cni_plugins-1.8.0
  upstream/w1 packages(): |
    no names=containernetworking-plugins
    still names=iptables
upstream.version upstream.components:
  upstream/cp1 kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy: |
    program=/opt/kubeforge/software/kube...-1.37.0/kube...
    no WatchdogSec=...
  upstream/cp1 software(): packages.directory=/opt/kubeforge/software/kube-apiserver-1.37.0
  upstream/cp1 kube-controller-manager kube-scheduler kube-proxy: Type=exec
  upstream/cp1 kube-apiserver: |
    --service-account-issuer=https://new.example
    --service-account-issuer=https://old.example
    --shutdown-watch-termination-grace-period=2s
  upstream/cp1 kube-controller-manager: |
    --controllers=*,-ttl,-certificatesigningrequest-approving-controller
    Wants=companion-controllers.service
  upstream/cp1 companion-controllers: |
    --controllers=*,-ttl,...-gateway-controller...
    still no --concurrent-job-syncs=...
    --gateway=nodes
    --kubeconfig=/etc/kubernetes/controller-manager.conf
    --leader-elect=true
    --use-service-account-credentials=true
    --bind-address=0.0.0.0
    PartOf=kube-controller-manager.service
    ExecCondition=/bin/grep -q ^ExecStart=/opt/kubeforge/software/ /etc/systemd/system/kube-controller-manager.service
  upstream/cp1 ClusterRoleBinding:kubeforge:upstream:kube-scheduler: subjects.name=system:kube-scheduler
  upstream/cp1 ClusterRoleBinding:kubeforge:upstream:kube-network: subjects.name=system:kube-networks
  upstream/cp1 ClusterRoleBinding:kubeforge:upstream:gateway-controller: subjects.kind=ServiceAccount
  upstream/cp1 metrics-relay: --components=companion-controllers=...
  upstream/cp1 kubelet: ExecStartPost=-...kubelet-client-current.pem.../bin/rm --force /etc/kubernetes/bootstrap-kubelet.conf' sh "/var/lib/kubelet/pki"
upstream.machines:
  upstream/w1 kubelet: program=/opt/kubeforge/software/kubelet-1.37.0/kubelet
  upstream/w1 kube-proxy: still program=/opt/kubeforge/venv/bin/kube-proxy
  upstream/w1 companion-controllers: still no ...
api.host:
  upstream/w1 /etc/kubernetes/kubelet.conf: clusters.cluster.server=https://api.example:6443
api.extra_sans:
  examples/cp1 ConfigMap:kubeforge-machines: data.api=..."api.example"...
api.port:
  examples/w1 /etc/haproxy/haproxy.cfg: |
    bind :::8443 v4v6 transparent
    server cp1 10.94.0.11:6443
  examples/w1 /etc/kubeforge/address_guard.json: port=8443
  examples/w1 firewall: tcp 8443 from machines pods anywhere
api.vip:
  ha/cp2 /etc/keepalived/keepalived.conf: 192.0.2.9/32
  ha/cp2 /etc/kubeforge/address_guard.json: instances.address=192.0.2.9
  ha/cp2 /etc/haproxy/haproxy.cfg: bind 192.0.2.9:6443 transparent
  ha/cp2 kube-apiserver: --bind-address=192.0.2.12
  ha/cp2 firewall: 112 from machines
  ha/cp2 prune(): no used_while_held=haproxy
  ipv6/cp1 /etc/keepalived/keepalived.conf: 2001:db8::9/128
api.vip_interface:
  examples/w1 /etc/keepalived/keepalived.conf: interface eth0
  examples/w1 /etc/kubeforge/address_guard.json: instances.interface=eth0
  examples/w1 interface(): required=false
pod_cidr:
  examples/cp1 kube-controller-manager cloud-controller-manager kube-network cluster-dns: --cluster-cidr=10.244.0.0/16,fd00:10:244::/56
  examples/w1 /etc/kubernetes/kube-proxy.yaml: clusterCIDR=10.244.0.0/16,fd00:10:244::/56
  examples/w1 /etc/kubeforge/firewall.json: |
    forward=[10.244.0.0/16 fd00:10:244::/56]
    groups.pods=[10.244.0.0/16 fd00:10:244::/56]
  examples/w1 kernel(): set_by_services=net.ipv6.conf.all.forwarding
node_cidr_mask_size:
  ha/cp2 kube-controller-manager: --node-cidr-mask-size=25
node_cidr_mask_size_ipv6:
  examples/cp1 kube-controller-manager: |
    --node-cidr-mask-size-ipv4=24
    --node-cidr-mask-size-ipv6=66
    no --node-cidr-mask-size=...
  ipv6/cp1 kube-controller-manager: --node-cidr-mask-size=64
service_cidr:
  examples/cp1 kube-apiserver kube-controller-manager: --service-cluster-ip-range=10.96.0.0/12,fd00:10:96::/112
  ipv6/cp1 cluster-dns: --cluster-dns=fd00:10:96::a
  ipv6/cp1 /var/lib/kubelet/config.yaml: clusterDNS=[fd00:10:96::a]
extra_service_cidrs:
  ha/cp2 firewall: all from machines pods to 10.200.0.0/24
  ha/cp2 ServiceCIDR:kubeforge-10-200-0-0-24: spec.cidrs=[10.200.0.0/24]
  ha/cp2 /etc/kubeforge/containerd-proxy.env: NO_PROXY=...,10.200.0.0/24,...
cluster_domain:
  conflicting/cp1 cluster-dns: --cluster-domain=walk.example
  conflicting/cp1 kube-apiserver: --service-account-issuer=https://kubernetes.default.svc.walk.example
  conflicting/w1 /var/lib/kubelet/config.yaml: clusterDomain=walk.example
node_port_range:
  examples/cp1 kube-apiserver: --service-node-port-range=30000-31000
network.plugin:
  conflicting/w1 /etc/kubeforge/network-plugin: flannel
  conflicting/w1 kube-network: --mode=none
  conflicting/w1 cni_plugins(): required=[]
  conflicting/w1 /etc/systemd/networkd.conf.d/kubeforge-cni.conf: |
    ManageForeignRoutes=no
    ManageForeignRoutingPolicyRules=no
  external/cp1 /etc/modules-load.d/kubeforge-cni.conf: vxlan
  external/cp1 kernel(): modules=vxlan
  external/cp1 roles: no kube_network
network.mode:
  examples/w1 kube-network: --mode=vxlan
  examples/cp1 aws/cp1 cloud-controller-manager: --configure-cloud-routes=false
  single/cp1 cloud-controller-manager: --configure-cloud-routes=true
network.mtu:
  examples/w1 kube-network: --mtu=1400
network.vxlan_port:
  examples/w1 kube-network: --vxlan-port=4790
  examples/w1 firewall: udp 4790 from machines
network.vxlan_checksum_offload:
  ha/cp2 kube-network: --vxlan-checksum-offload=false
network.encryption:
  ha/cp2 kube-network: --encryption=wireguard
  ha/cp2 packages(): names=wireguard-tools
  ha/cp2 /etc/modules-load.d/kubeforge.conf: wireguard
  ha/cp2 kernel(): needs=/sys/module/wireguard
  ha/cp2 firewall: udp 51820 from machines
  ha/cp2 ValidatingAdmissionPolicy:kubeforge-encryption: ...username == 'system:kube-network:' + request.name
  ipv6/cp1 kube-network: --encryption=ipsec
  ipv6/cp1 packages(): names=[nftables charon-systemd strongswan-swanctl libstrongswan-standard-plugins]
  ipv6/cp1 kernel(): modules=esp6
network.bgp.asn network.bgp.peers network.bgp.announce:
  examples/w1 kube-network: --bgp-config=/etc/kubernetes/kube-network-bgp.json
  examples/w1 /etc/kubernetes/kube-network-bgp.json: |
    asn=64512
    peers.address=10.94.0.2
    peers.asn=64513
    peers.password=example
    announce=[pods]
  examples/w1 packages(): names=bird2
  examples/w1 bird: state=stopped
  examples/w1 kube-network-bird: |
    ExecStart=/usr/sbin/bird -f -c /run/kube-network/bird.conf -s /run/kube-network/bird.ctl
    ExecReload=/usr/sbin/birdc -s /run/kube-network/bird.ctl configure
  examples/w1 /etc/kubeforge/firewall.json: |
    exposes_pods=true
    groups.routers=[10.94.0.2]
dns.provider:
  external/cp1 adopted/cp1 roles: no cluster_dns
  external/cp1 ClusterRole:kubeforge:cluster-dns: no ...
  external/cp1 Service:kube-dns: spec.selector.k8s-app=kube-dns
  adopted/cp1 Service:kube-dns: no ...
dns.image dns.replicas:
  external/cp1 Deployment:coredns: |
    spec.template.spec.containers.image=registry.example/coredns:1
    spec.replicas=3
dns.address:
  ha/cp2 /var/lib/kubelet/config.yaml: clusterDNS=[169.254.20.10]
  ha/cp2 gateway: --name-servers=169.254.20.10
  ha/cp2 cluster-dns: still --cluster-dns=10.96.0.10
dns.port:
  examples/cp1 cluster-dns: no --port=...
dns.upstream_servers:
  examples/cp1 cluster-dns: --upstream-servers=10.94.0.1
dns.stub_domains:
  examples/cp1 cluster-dns: --stub-domains=corp.example=10.94.0.1
dns.resolv_conf:
  examples/w1 /var/lib/kubelet/config.yaml: resolvConf=/etc/kubernetes/resolv.conf
  examples/w1 /etc/kubernetes/resolv.conf: search corp.example
dns.hosts:
  examples/cp1 cluster-dns: --hosts=git.example=192.0.2.7
http_proxy.url:
  ha/cp2 /etc/kubeforge/containerd-proxy.env: |
    HTTP_PROXY=http://proxy.example:3128
    HTTPS_PROXY=http://proxy.example:3128
    NO_PROXY=localhost,127.0.0.1,::1,.svc,.cluster.local,10.244.0.0/16,10.96.0.0/12,...192.0.2.9,...cp3,192.0.2.13
  ha/cp2 containerd: |
    EnvironmentFile=-/etc/kubeforge/containerd-proxy.env
    restarted_by=/etc/kubeforge/containerd-proxy.env
  ha/cp2 /etc/apt/apt.conf.d/99proxy-kubeforge: |
    Acquire::http::Proxy "http://proxy.example:3128";
    file 0644 root
http_proxy.https_url http_proxy.username http_proxy.password:
  examples/w1 /etc/kubeforge/containerd-proxy.env: |
    HTTP_PROXY=http://example:example@10.94.0.2:3128
    HTTPS_PROXY=http://example:example@10.94.0.2:3129
http_proxy.no_proxy:
  examples/w1 /etc/kubeforge/containerd-proxy.env: NO_PROXY=...,w1,10.94.0.12,...,mirror.example
  examples/w1 /etc/apt/apt.conf.d/99proxy-kubeforge: Acquire::https::Proxy::mirror.example "DIRECT";
trusted_cas:
  ha/cp2 /etc/kubeforge-cas/cas.pem: file 0644 root
  ha/cp2 /etc/apt/apt.conf.d/99cas-kubeforge: Acquire::https::CaInfo "/var/lib/apt/kubeforge-cas.pem";
  ha/cp2 containerd: Environment=SSL_CERT_DIR=/etc/kubeforge-cas:...
  ha/cp2 kube-apiserver: Environment=SSL_CERT_DIR=/etc/kubeforge-cas:...
  ha/cp2 log-shipper: Environment=SSL_CERT_DIR=/etc/kubeforge-cas:...
metal_load_balancer.node_addresses:
  single/cp1 /etc/kubernetes/cloud.conf: nodeAddresses.gateways=true
  single/cp1 kube-network: still no --load-balancer-...
  single/cp1 ClusterRole:system:cloud-controller-manager: rules.resources=[pods]
  ha/cp2 ClusterRole:system:cloud-controller-manager: still no rules.resources=[pods]
metal_load_balancer.addresses metal_load_balancer.pools metal_load_balancer.avoid_buggy_addresses:
  examples/cp1 cloud-controller-manager: |
    --cloud-provider=metal
    --cloud-config=/etc/kubernetes/cloud.conf
  examples/cp1 /etc/kubernetes/cloud.conf: |
    pools.addresses=[10.94.0.100-10.94.0.103]
    pools.avoidBuggyIPs=true
    pools.name=extra
  examples/cp1 kube-controller-manager: --gateway=load-balancer
  examples/w1 kubelet: still no --cloud-provider=...
  examples/w1 kube-network: --load-balancer-addresses=10.94.0.100-10.94.0.103,10.94.0.110
  examples/w1 packages(): names=[nftables keepalived bird2]
  examples/w1 kube-network-keepalived: --use-file=/run/kube-network/keepalived.conf
  examples/w1 /etc/needrestart/conf.d/kubeforge.conf: ...^kube-network-keepalived\.service...
metal_load_balancer.interface:
  examples/w1 kube-network: --load-balancer-interface=eth0
metal_load_balancer.router_ids:
  examples/w1 kube-network: --load-balancer-router-ids=60-70
  ha/cp2 kube-network: --load-balancer-router-ids=100-250
node_storage.enabled:
  external/cp1 roles: no node_storage
  external/cp1 prune(): volume_directory=
  external/cp1 StorageClass:node-storage CustomResourceDefinition:volumesnapshots.snapshot.storage.k8s.io: no ...
node_storage.default node_storage.classes:
  examples/cp1 StorageClass:node-storage: ...is-default-class=false
  examples/cp1 StorageClass:local-path: |
    provisioner=node-storage.kubeforge.io
    volumeBindingMode=WaitForFirstConsumer
    reclaimPolicy=Delete
node_storage.overcommit:
  examples/cp1 node-storage: --overcommit=true
node_storage.path:
  ha/cp2 node-storage: |
    --path=/srv/volumes
    RequiresMountsFor="/srv/volumes"
  ha/cp2 /srv/volumes: directory 0700 root
  ha/cp2 prune(): volume_directory=/srv/volumes
volume_tools:
  ha/cp2 packages(): names=nfs-common|nfs-utils
gateway.enabled:
  upstream/w1 gateway: |
    --access-log=true
    --max-connections=8000
    --max-header-kib=32
    --timeout=60s
    --name-servers=10.96.0.10
    StateDirectory=gateway
    StateDirectoryMode=0700
    ProtectProc=default
    still no --http...
    still no --state-dir=...
  upstream/w1 gateway-haproxy: |
    ExecStart=/usr/sbin/haproxy -Ws -S /run/gateway-haproxy/master.sock,mode,600 -C /var/lib/gateway/current -f haproxy.cfg
    User=gateway
    StateDirectory=gateway
    StateDirectoryMode=0700
    RuntimeDirectory=gateway-haproxy
    RuntimeDirectoryMode=0700
    KillSignal=SIGKILL
    SuccessExitStatus=SIGKILL
    MemoryMax=50%
    After=network-online.target gateway.service
    restarted_by=[]
  upstream/w1 packages(): names=[haproxy]
  upstream/w1 haproxy: state=stopped
  upstream/w1 firewall: tcp 443 from machines pods anywhere
  single/cp1 kube-controller-manager: --gateway=nodes
gateway.node_selector:
  examples/w1 roles: gateway
  examples/cp1 roles: still no gateway
  examples/cp1 ConfigMap:kubeforge-machines: data.gateways=["w1"]
gateway.http_port gateway.https_port:
  ha/cp2 gateway: |
    --http-bind-address=*:8080
    --https-bind-address=*:8444
  ha/cp2 firewall: tcp 8444 from machines pods anywhere
gateway.nginx_class gateway.classes gateway.default_certificate gateway.external_name_hosts gateway.shared_client_cas:
  examples/cp1 IngressClass:kubeforge-nginx: |
    spec.controller=kubeforge.io/gateway
    .../also-serves=nginx,internal
    .../default-certificate=default/fallback
    .../external-name-hosts=files.example
    .../shared-client-cas=default/client-ca
gateway.exclusive_hosts gateway.restrict_auth_urls gateway.external_names:
  ha/cp2 IngressClass:kubeforge-nginx: |
    still no .../exclusive-hosts=...
    still no .../restrict-auth-urls=...
    .../external-names=true
gateway.host_namespaces gateway.shared_hosts gateway.auth_url_hosts:
  examples/cp1 IngressClass:kubeforge-nginx: |
    .../host-namespaces=api.example=blog+shop
    .../shared-hosts=*.shared.example,api.example
    .../auth-url-hosts=sso.example
gateway.timeout:
  examples/w1 gateway: --timeout=120s
gateway.max_connections:
  examples/w1 gateway: --max-connections=500
  examples/w1 gateway-haproxy: LimitNOFILE=4000
gateway.access_log:
  examples/w1 gateway: --access-log=false
gateway.max_header_kib:
  examples/w1 gateway: --max-header-kib=64
gateway.trusted_proxies:
  examples/w1 gateway: --trusted-proxies=203.0.113.0/24
gateway.proxy_protocol_sources:
  examples/w1 gateway: --proxy-protocol-sources=203.0.113.10
kube_proxy:
  external/cp1 roles: no kube_proxy
proxy_mode:
  examples/w1 /etc/kubernetes/kube-proxy.yaml: mode=iptables
  examples/w1 packages(): names=[nftables conntrack iptables]
  ha/cp2 /etc/kubernetes/kube-proxy.yaml: mode=ipvs
  ha/cp2 packages(): names=ipvsadm
  ha/cp2 kernel(): modules=ip_vs
proxy_config:
  examples/w1 /etc/kubernetes/kube-proxy.yaml: conntrack.min=262144
manage_firewall:
  conflicting/w1 /etc/kubeforge/firewall.json: |
    rules=[]
    forward=[]
allow_untested_os:
  unsupported/cp1 assert(): passed=false
  ipv6/cp1 assert(): still passed=true
metrics_server:
  examples/cp1 roles: no metrics_server
  examples/cp1 APIService:v1beta1.metrics.k8s.io: no ...
hardening:
  conflicting/cp1 kube-apiserver: |
    no --audit-...
    no --profiling=...
    no --tls-cipher-suites=...
  conflicting/cp1 /etc/kubernetes/audit-policy.yaml: no file ...
  conflicting/w1 /var/lib/kubelet/config.yaml: |
    no seccompDefault=...
    no podPidsLimit=...
  conflicting/w1 /etc/kubeforge/firewall.json: block_metadata=[]
  examples/cp1 kube-apiserver: still --profiling=false
  examples/cp1 external/cp1 kube-apiserver: --service-account-extend-token-expiration=false
  examples/cp1 MutatingAdmissionPolicy:kubeforge-pod-security: |
    ..."pod-security.kubernetes.io/enforce": "restricted"...
    ...expression=!('pod-security.kubernetes.io/enforce' in ...
    ...expression=!object.metadata.?name.orValue('').startsWith('kube-')
    ...operations=[CREATE]
  external/cp1 MutatingAdmissionPolicy:kubeforge-pod-security: |
    ..."pod-security.kubernetes.io/enforce": "baseline"...
deny_external_ips:
  ha/cp2 kube-apiserver: --enable-admission-plugins=NodeRestriction
  upstream/cp1 kube-apiserver: still --enable-admission-plugins=AlwaysPullImages,DenyServiceExternalIPs
  adopted/cp1 kube-apiserver: still --enable-admission-plugins=DenyServiceExternalIPs,NodeRestriction
allowed_external_ips:
  examples/cp1 kube-apiserver: --enable-admission-plugins=NodeRestriction
  examples/cp1 ValidatingAdmissionPolicy:kubeforge-external-ips: ...["default/192.0.2.80"]...
clean_up_legacy_tokens:
  conflicting/cp1 kube-controller-manager: --controllers=...,-legacy-serviceaccount-token-cleaner-controller
  ipv6/cp1 kube-controller-manager: still --controllers=*
  adopted/cp1 kube-controller-manager: still --controllers=*,legacy-serviceaccount-token-cleaner-controller
encryption_at_rest:
  conflicting/cp1 kube-apiserver: still --encryption-provider-config=/etc/kubernetes/pki/encryption.yaml
  conflicting/cp1 /etc/kubernetes/pki/encryption.yaml: 'resources.providers=[{"aescbc": ...'
cgroup_driver:
  ipv6/cp1 /var/lib/kubelet/config.yaml: cgroupDriver=cgroupfs
  moving-pods/cp1 /etc/containerd/config.toml: |
    ...runc.options.SystemdCgroup=false
    ...crun.options.SystemdCgroup=false
pki.leaf_lifetime:
  examples/w1 kubeforge-renewal: Environment=CERTIFICATE_LIFETIME_SECONDS=17280000
pki.renew_before:
  examples/w1 kubeforge-renewal: --renew-before=1728000
backup.schedule:
  examples/cp1 cluster-backup.timer: OnCalendar=*-2-29 3:0:00 UTC
backup.volumes software.versions.restic:
  upstream/w1 kubeforge-volume-backup.timer: |
    OnCalendar=*-*-* 0,6,12,18:0:00 UTC
    state=started
  upstream/w1 software(): packages.directory=/opt/kubeforge/software/restic-0.18.0
  upstream/w1 /etc/kubernetes/volume-backup.json: |
    servers=192.0.2.11:10267
    restic=/opt/kubeforge/software/restic-0.18.0/restic
  upstream/w1 roles: still no volume_store
  upstream/cp1 kubeforge-volume-store.socket: |
    ListenStream=192.0.2.11:10267
    state=started
  upstream/cp1 /etc/kubernetes/volume-store.json: |
    file 0600 root
    keep=4
    target=/var/backups/kubeforge
  upstream/cp1 /etc/kubernetes/pki/volume-backup.keys: file 0600 root
backup.volume_proof_days:
  upstream/cp1 kubeforge-volume-proof: --proof-days=3
notifications.webhook_url:
  examples/cp1 /etc/kubernetes/notifier.json: |
    file 0600 root
    url=https://hooks.example/T0/x
    sources.is_shared=true
  examples/cp1 kubeforge-notifier.timer: state=started
  examples/w1 roles: still no notifier
backup.keep:
  examples/cp1 cluster-backup: --keep=3
backup.target:
  examples/cp1 cluster-backup: |
    --target=s3://walk/backups
    --store-config=/etc/kubernetes/pki/backup-store.json
  ha/cp2 cluster-backup: still --target=/var/backups/kubeforge
backup.s3.endpoint backup.s3.region backup.s3.path_style backup.s3.access_key backup.s3.secret_key backup.s3.ca:
  examples/cp1 /etc/kubernetes/pki/backup-store.json: |
    endpoint=https://10.94.0.2:19000
    region=eu-west-1
    path_style=true
    ...access_key=example
    ...secret_key=example
    ca=-----BEGIN CERTIFICATE-----...
images.pause:
  ha/cp2 /etc/containerd/config.toml: plugins.io.containerd.cri.v1.images.pinned_images.sandbox=registry.example/pause:3
images.csi.driver images.csi.provisioner images.csi.attacher images.csi.resizer images.csi.registrar images.csi.liveness_probe:
  aws/cp1 Deployment:ebs-csi-controller: |
    ...containers=[{"name": "ebs-plugin", "image": "mirror.example.org/csi/driver:v1"...
    ...containers=[...{"name": "csi-provisioner", "image": "mirror.example.org/csi/provisioner:v1"...
    ...containers=[...{"name": "csi-attacher", "image": "mirror.example.org/csi/attacher:v1"...
    ...containers=[...{"name": "csi-resizer", "image": "mirror.example.org/csi/resizer:v1"...
  aws/cp1 DaemonSet:ebs-csi-node: |
    ...image=mirror.example.org/csi/driver:v1
    ...image=mirror.example.org/csi/registrar:v1
    ...image=mirror.example.org/csi/liveness-probe:v1
images.test:
  external/cp1 images(): no images=...
  ipv6/cp1 images(): still images.name=localhost/kubeforge/pause:1
logs.store logs.url:
  examples/w1 /etc/kubernetes/log-shipper.json: |
    store=loki
    url=http://10.94.0.1:13100
  examples/w1 log-shipper: |
    --store-config=/etc/kubernetes/log-shipper.json
    --folder=/var/log/log-shipper
    ReadWritePaths=/var/log
  examples/w1 /var/log/log-shipper: directory 0700 root
  ha/cp2 /etc/kubernetes/log-shipper.json: store=elasticsearch
logs.username logs.password logs.ca logs.index:
  ha/cp2 /etc/kubernetes/log-shipper.json: |
    username=shipper
    password=secret
    ca=-----BEGIN CERTIFICATE-----...
    index=pods
logs.token logs.tenant logs.labels:
  examples/w1 /etc/kubernetes/log-shipper.json: |
    token=example
    tenant=walk
    labels.cluster=walk
logs.pod_labels:
  examples/w1 /etc/kubernetes/log-shipper.json: pod_labels=[app]
  examples/w1 log-shipper: --kubeconfig=/etc/kubernetes/log-shipper.conf
  ha/cp2 /etc/kubernetes/log-shipper.conf: absent
logs.audit:
  examples/cp1 log-shipper: --audit-dir=/var/log/kube-apiserver
  examples/w1 ha/cp2 log-shipper: still no --audit-dir=...
logs.journal:
  examples/w1 log-shipper: |
    --units=...containerd,kubelet,...,kubeforge-renewal,cluster-backup
    still no --units=...log-shipper...
  ha/cp2 log-shipper: still no --units=...
logs.disk:
  examples/w1 log-shipper: --keep-bytes=104857600
  ha/cp2 log-shipper: --keep-bytes=1073741824
monitoring.enabled:
  ha/cp2 kube-scheduler kube-controller-manager cloud-controller-manager metrics-relay: --bind-address=0.0.0.0
  ha/cp2 metrics-relay: |
    --components=kube-proxy=10249
    --components=kube-etcd=2381
    still no --components=companion-controllers=...
  ha/cp2 firewall: tcp 10257-10259 from machines pods
  ha/cp2 ClusterRoleBinding:kubeforge:metrics-relay: subjects.name=system:metrics-relays
  ha/cp2 Service:kubeforge-kube-scheduler: |
    spec.clusterIP=None
    spec.ports.port=10259
  ha/cp2 Endpoints:kubeforge-kube-scheduler: |
    subsets.ports.port=10259
    subsets.addresses.ip=192.0.2.13
    subsets.addresses.targetRef.name=cp3
  single/cp1 cloud-controller-manager: --bind-address=127.0.0.1
registries:
  examples/w1 /etc/containerd/certs.d/registry.example:5000/hosts.toml: |
    server=https://10.94.0.2:5000
    shared
  examples/w1 /etc/containerd/certs.d/registry.example:5000/ca.crt: "-----BEGIN CERTIFICATE-----"
  examples/w1 /etc/containerd/config.toml: |
    plugins.io.containerd.grpc.v1.cri.registry.configs.registry.example:5000.auth.username=example
    plugins.io.containerd.grpc.v1.cri.registry.configs.registry.example:5000.auth.password=secret
  examples/w1 containerd: still no restarted_by=/etc/containerd/certs.d/...
  ha/cp2 /etc/containerd/certs.d/_default/hosts.toml: |
    skip_verify=true
    still no server=...
  ha/cp2 /etc/containerd/certs.d/quay.io/hosts.toml: |
    server=https://quay.io
    ca=/etc/containerd/certs.d/quay.io/ca.crt
    host.https://mirror.example/v2/quay.capabilities=[pull resolve]
    host.https://mirror.example/v2/quay.override_path=true
    host.https://mirror.example/v2/quay.skip_verify=true
    still no skip_verify=...
    still no override_path=...
container_runtime.endpoint:
  external/cp1 /var/lib/kubelet/config.yaml: containerRuntimeEndpoint=unix:///run/crio/crio.sock
  external/cp1 shell(): script=endpoint=unix:///run/crio/crio.sock...
  external/cp1 ipv6/cp1 roles: no containerd
container_runtime.detect_nvidia:
  ha/cp2 /etc/containerd/config.toml: ...runtimes.nvidia.options.BinaryName=/usr/bin/nvidia-container-runtime
  moving-pods/cp1 /etc/containerd/config.toml: still no ...runtimes.nvidia...
tracing.endpoint tracing.sampling_rate_per_million:
  examples/cp1 kube-apiserver: |
    --tracing-config-file=/etc/kubernetes/kube-apiserver-tracing.yaml
    still restarted_by=/etc/kubernetes/kube-apiserver-tracing.yaml
  examples/cp1 /etc/kubernetes/kube-apiserver-tracing.yaml: |
    kind=TracingConfiguration
    endpoint=10.94.0.1:14317
    samplingRatePerMillion=500
  examples/cp1 examples/w1 /var/lib/kubelet/config.yaml: |
    tracing.endpoint=10.94.0.1:14317
    tracing.samplingRatePerMillion=500
runtimes:
  examples/w1 /etc/containerd/config.toml: |
    ...runtimes.second.runtime_type=io.containerd.runc.v2
    ...runtimes.second.options.BinaryName=/usr/sbin/runc
    ...runtimes.second.options.SystemdCgroup=true
    ...runtimes.second.pod_annotations=[example.com/*]
  ha/cp2 /etc/containerd/config.toml: |
    ...runtimes.crun.options.BinaryName=/usr/bin/crun
    ...runtimes.gvisor.runtime_type=/opt/containerd-shim-runsc-v1
    ...runtimes.gvisor.options.TypeUrl=io.containerd.runsc.v1.options
    ...runtimes.gvisor.options.ConfigPath=/etc/runsc.toml
    ...runtimes.wasmtime.options.BinaryName=/usr/bin/crun-wasm
  ha/cp2 packages(): |
    names=crun
    names=libwasmedge0
  moving-pods/cp1 packages(): still no names=libwasmedge0
  examples/cp1 RuntimeClass:second: |
    handler=second
    overhead.podFixed.cpu=10m
    scheduling.nodeSelector.kubernetes.io/os=linux
feature_gates:
  examples/cp1 kube-apiserver kube-controller-manager kube-scheduler: --feature-gates=GenericWorkload=true
  examples/cp1 kube-apiserver: --runtime-config=scheduling.k8s.io/v1beta1=true
  examples/w1 /var/lib/kubelet/config.yaml /etc/kubernetes/kube-proxy.yaml: featureGates.GenericWorkload=true
  ha/cp2 kube-apiserver kube-controller-manager kube-scheduler: --feature-gates=GenericWorkload=false
  ha/cp2 kube-apiserver: still no --runtime-config=...
component_flags:
  examples/cp1 kube-controller-manager: --terminated-pod-gc-threshold=100
  ha/cp2 etcd: --snapshot-count=5000
  ha/cp2 kube-apiserver: |
    --v=10
    --audit-log-maxage=90
    still --audit-log-path=/var/log/kube-apiserver/audit.log
    --oidc-username-prefix={{ a }} "b" 5% $c
  ha/cp2 kube-controller-manager: --v=11
  ha/cp2 kube-scheduler: --v=12
  ha/cp2 kubelet: --v=13
  ha/cp2 kube-proxy: --v=14
  ha/cp2 kube-network: --v=15
  ha/cp2 cluster-dns: --v=16
  ha/cp2 metrics-server: --v=17
  ha/cp2 cloud-controller-manager: --v=18
  ha/cp2 node-storage: --v=19
  ha/cp2 gateway: --v=20
  ha/cp2 metrics-relay: --v=21
  ha/cp2 log-shipper: --v=22
  adopted/cp1 kube-apiserver: |
    no --authorization-mode=...
    no --audit-log-...
    --audit-policy-file=/etc/kubernetes/pki/adopted/audit.yaml
  ipv6/cp1 kube-apiserver: |
    --audit-log-path=-
    still --audit-policy-file=/etc/kubernetes/audit-policy.yaml
  custom/cp1 kube-apiserver: |
    --audit-policy-file=/srv/policy.yaml
    still --audit-log-path=/var/log/kube-apiserver/audit.log
    ExecStart=... "--oidc-groups-prefix=a\\b\nc"...
  custom/cp1 kubelet: --kube-reserved=cpu=100m,memory=1024Mi
  custom/cp1 kubeforge-renewal: ReadWritePaths="-/srv/100%% certificates"
  adopted/cp1 custom/cp1 /etc/kubernetes/audit-policy.yaml: no file ...
  adopted/cp1 etcd: |
    no Environment=ETCD_PRE_VOTE=...
    no Environment=ETCD_INITIAL_CLUSTER_STATE=...
scheduler.plugins:
  examples/cp1 kube-scheduler: --plugins=/etc/kubernetes/scheduler-plugins.zip
  examples/cp1 /etc/kubernetes/scheduler-plugins.zip: |
    the plugins
    no absent
scheduler.config:
  examples/cp1 /etc/kubernetes/kube-scheduler.yaml: percentageOfNodesToScore=50
  ha/cp2 /etc/kubernetes/kube-scheduler.yaml: profiles.schedulerName=batch
log_verbosity:
  examples/cp1 kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kube-network cluster-dns: --v=3
  examples/cp1 cloud-controller-manager node-storage metrics-relay log-shipper cluster-backup: --v=3
  upstream/cp1 companion-controllers metrics-server gateway: --v=4
kubeforge_address:
  examples/w1 kubelet: --node-ip=10.94.0.12,2001:db8::12
  examples/w1 /var/lib/kubelet/config.yaml: "address=::"
  examples/w1 /etc/kubeforge/firewall.json: groups.machines=[10.94.0.11 10.94.0.12 2001:db8::12]
kubeforge_node_labels:
  # The installer sets the labels that a kubelet may not set.
  examples/w1 kubelet: --node-labels=example.com/rack=a
  ha/w1 kubelet: --node-labels=a=1,b=2
kubeforge_node_taints:
  examples/w1 kubelet: --register-with-taints=example.com/dedicated=batch:PreferNoSchedule
  ha/w1 kubelet: --register-with-taints=a=1:NoSchedule,b:NoExecute
kubelet.flags:
  ha/w1 kubelet: --v=7
kubelet.max_pods kubelet.pod_pids_limit kubelet.allowed_unsafe_sysctls kubelet.config:
  examples/w1 /var/lib/kubelet/config.yaml: |
    maxPods=50
    podPidsLimit=2000
    allowedUnsafeSysctls=[net.core.somaxconn]
    syncFrequency=30s
  ha/w1 /var/lib/kubelet/config.yaml: secret
kubelet.system_reserved kubelet.kube_reserved kubelet.reserved_system_cpus:
  examples/w1 /var/lib/kubelet/config.yaml: |
    systemReserved.memory=100Mi
    kubeReserved.memory=100Mi
    reservedSystemCPUs=0
  ha/cp2 /var/lib/kubelet/config.yaml: kubeReserved.cpu=1
  adopted/cp1 /var/lib/kubelet/config.yaml: no kubeReserved...
kubelet.eviction_hard kubelet.eviction_soft kubelet.eviction_soft_grace_period:
  examples/w1 /var/lib/kubelet/config.yaml: |
    evictionHard.memory.available=50Mi
    evictionSoft.memory.available=60Mi
    evictionSoftGracePeriod.memory.available=1m
kubelet.image_gc_high_threshold_percent kubelet.image_gc_low_threshold_percent:
  examples/w1 /var/lib/kubelet/config.yaml: |
    imageGCHighThresholdPercent=100
    imageGCLowThresholdPercent=90
kubelet.container_log_max_size kubelet.container_log_max_files:
  examples/w1 /var/lib/kubelet/config.yaml: |
    containerLogMaxSize=5Mi
    containerLogMaxFiles=3
kubelet.shutdown_grace_period kubelet.shutdown_grace_period_critical_pods:
  examples/w1 /var/lib/kubelet/config.yaml: |
    shutdownGracePeriod=20s
    shutdownGracePeriodCriticalPods=5s
  examples/w1 kubelet: ExecStopPost=-...--shutdown 20s
kubelet.cpu_manager_policy kubelet.cpu_manager_policy_options:
  examples/w1 /var/lib/kubelet/config.yaml: |
    cpuManagerPolicy=static
    cpuManagerPolicyOptions.distribute-cpus-across-numa=true
kubelet.memory_manager_policy kubelet.reserved_memory:
  external/cp1 /var/lib/kubelet/config.yaml: |
    memoryManagerPolicy=Static
    reservedMemory.numaNode=1
    reservedMemory.limits.memory=100Mi
    no kubeReserved...
kubelet.topology_manager_policy kubelet.topology_manager_policy_options kubelet.topology_manager_scope:
  examples/w1 /var/lib/kubelet/config.yaml: |
    topologyManagerPolicy=best-effort
    topologyManagerPolicyOptions.prefer-closest-numa-nodes=true
    topologyManagerScope=pod
