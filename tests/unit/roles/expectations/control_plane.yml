---
# What control-plane machines and load balancers have by default. test_expectations.py describes the format.
API server authenticates and authorizes every request:
  default/cp1 kube-apiserver: |
    --authorization-mode=Node,RBAC
    --enable-admission-plugins=NodeRestriction,DenyServiceExternalIPs
    --client-ca-file=/etc/kubernetes/pki/ca.crt
    --enable-bootstrap-token-auth=true
    --enable-user-token-auth=true
    --service-account-issuer=https://kubernetes.default.svc.cluster.local
    --service-account-key-file=/etc/kubernetes/pki/sa.pub
    --service-account-signing-key-file=/etc/kubernetes/pki/sa.key
    --requestheader-allowed-names=front-proxy-client
    --requestheader-client-ca-file=/etc/kubernetes/pki/front-proxy-ca.crt
    --requestheader-extra-headers-prefix=X-Remote-Extra-
    --requestheader-group-headers=X-Remote-Group
    --requestheader-username-headers=X-Remote-User
API server has its own certificate for each peer:
  default/cp1 kube-apiserver: |
    --tls-cert-file=/etc/kubernetes/pki/apiserver.crt
    --tls-private-key-file=/etc/kubernetes/pki/apiserver.key
    --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
    --etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt
    --etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key
    --kubelet-client-certificate=/etc/kubernetes/pki/apiserver-kubelet-client.crt
    --kubelet-client-key=/etc/kubernetes/pki/apiserver-kubelet-client.key
    --proxy-client-cert-file=/etc/kubernetes/pki/front-proxy-client.crt
    --proxy-client-key-file=/etc/kubernetes/pki/front-proxy-client.key
API server listens and connects:
  default/cp1 kube-apiserver: |
    --advertise-address=192.0.2.11
    --bind-address=0.0.0.0
    --secure-port=6443
    --etcd-servers=https://192.0.2.11:2379
    --kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname
    --allow-privileged=true
    --service-cluster-ip-range=10.96.0.0/12
    --service-node-port-range=30000-32767
    no --datastore=...
    no --shutdown-...
    no --feature-gates=...
    no --runtime-config=...
    After=network-online.target etcd.service
    StateDirectory=kube-apiserver kubeforge/kube-apiserver
    StateDirectoryMode=0700
    Environment=KUBEFORGE_DATASTORE_RECORD=/var/lib/kubeforge/kube-apiserver
    LogsDirectory=kube-apiserver
    LogsDirectoryMode=0700
    no MemoryMax=...
  default/cp1 firewall: |
    tcp 6443 from machines pods anywhere
    tcp 2379-2380 from control
  default/cp1 /etc/kubernetes/admin.conf: file 0600 root
new clusters are hardened:
  default/cp1 kube-apiserver: |
    --profiling=false
    no --service-account-extend-token-expiration=...
    --encryption-provider-config=/etc/kubernetes/pki/encryption.yaml
    --audit-policy-file=/etc/kubernetes/audit-policy.yaml
    --audit-log-path=/var/log/kube-apiserver/audit.log
    --audit-log-maxage=30
    --audit-log-maxbackup=10
    --audit-log-maxsize=100
    --audit-log-compress=true
    --tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,...,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
  default/cp1 etcd: --cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,...,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
audit log has who touched Secrets, but never a body:
  default/cp1 /etc/kubernetes/audit-policy.yaml: |
    omitStages=[RequestReceived]
    rules=[...{"level": "Metadata", "resources": [{"group": "", "resources": ["secrets", "configmaps", "serviceaccounts/token"]}]} ...verbs...]
    rules=[...{"level": "Metadata"}]
    rules.userGroups=[system:nodes system:kube-networks system:serviceaccounts:kube-system]
    rules.users=[system:kube-controller-manager system:kube-scheduler ... system:cloud-controller-manager]
    no rules.level=Request...
    no rules.verbs=create
    no rules.verbs=update
    no rules.verbs=patch
    no rules.verbs=delete
etcd requires certificates:
  default/cp1 etcd: |
    --client-cert-auth=true
    --peer-client-cert-auth=true
    --cert-file=/etc/kubernetes/pki/etcd/server.crt
    --key-file=/etc/kubernetes/pki/etcd/server.key
    --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
    --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
    --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    --listen-client-urls=https://127.0.0.1:2379,https://192.0.2.11:2379
    --advertise-client-urls=https://192.0.2.11:2379
    --listen-peer-urls=https://192.0.2.11:2380
    --initial-advertise-peer-urls=https://192.0.2.11:2380
    --listen-metrics-urls=http://127.0.0.1:2381
etcd keeps its data and its membership:
  default/cp1 etcd: |
    program=/usr/bin/etcd
    --name=cp1
    --data-dir=/var/lib/etcd
    --experimental-initial-corrupt-check=true
    --heartbeat-interval=100
    --election-timeout=1000
    --quota-backend-bytes=8589934592
    ReadWritePaths=/var/lib/etcd
    Environment=ETCD_PRE_VOTE=true
    Environment=ETCD_INITIAL_CLUSTER_STATE=existing
    Environment=ETCD_UNSUPPORTED_ARCH=
    EnvironmentFile=-/var/lib/etcd/start.env
    ExecStartPost=-/bin/rm -f /var/lib/etcd/start.env
  default/cp1 /var/lib/etcd: directory 0700 etcd
  default/cp1 packages(): names=[etcd-server etcd-client]
  ha/cp2 etcd_member(): |
    name=cp2
    members=[{"name": "cp1", "address": "192.0.2.11"} {"name": "cp2", "address": "192.0.2.12"} {"name": "cp3", "address": "192.0.2.13"}]
    data=/var/lib/etcd
    client_port=2379
    peer_port=2380
    cluster_exists=false
    throttle=1
etcd and the API server restart on one machine at a time:
  ha/cp2 etcd kube-apiserver: |
    rolling=true
    throttle=1
  ha/cp2 etcd: |
    guard=set -f; for member in https://192.0.2.11:2379 https://192.0.2.13:2379 ; do ...get health ...exit 1; }; done
    restarted_by=[/etc/systemd/system/etcd.service]
    reads=[/etc/kubernetes/pki/etcd/ca.crt]
  ha/cp2 kube-apiserver: |
    --shutdown-delay-duration=2s
    --etcd-servers=https://192.0.2.12:2379,https://192.0.2.11:2379,https://192.0.2.13:2379
the only control-plane machine renews its Leases rarely:
  default/cp1 kube-apiserver kube-controller-manager kube-scheduler: Environment=KUBEFORGE_SOLE_CONTROL_PLANE=%m
  ha/cp2 kube-apiserver kube-controller-manager kube-scheduler: no Environment=KUBEFORGE_SOLE_CONTROL_PLANE=...
controllers authenticate their clients and elect a leader:
  default/cp1 kube-controller-manager kube-scheduler: |
    --bind-address=127.0.0.1
    --profiling=false
    After=network-online.target kube-apiserver.service
    no --feature-gates=...
  default/cp1 kube-scheduler: |
    --authentication-kubeconfig=/etc/kubernetes/scheduler.conf
    --authorization-kubeconfig=/etc/kubernetes/scheduler.conf
    --config=/etc/kubernetes/kube-scheduler.yaml
  default/cp1 /etc/kubernetes/kube-scheduler.yaml: |
    clientConnection.kubeconfig=/etc/kubernetes/scheduler.conf
    leaderElection.leaderElect=true
  default/cp1 /etc/kubernetes/scheduler-plugins.zip: absent
  default/cp1 kube-controller-manager: |
    --authentication-kubeconfig=/etc/kubernetes/controller-manager.conf
    --authorization-kubeconfig=/etc/kubernetes/controller-manager.conf
    --kubeconfig=/etc/kubernetes/controller-manager.conf
  gcp/cp1 cloud-controller-manager: |
    --authentication-kubeconfig=/etc/kubernetes/cloud-controller-manager.conf
    --authorization-kubeconfig=/etc/kubernetes/cloud-controller-manager.conf
    --kubeconfig=/etc/kubernetes/cloud-controller-manager.conf
  gcp/cp1 /etc/kubernetes/cloud.conf: file 0600 cloud-controller-manager
  gcp/cp1 kube-controller-manager cloud-controller-manager: |
    --leader-elect=true
    --allocate-node-cidrs=true
    --client-ca-file=/etc/kubernetes/pki/ca.crt
    --requestheader-client-ca-file=/etc/kubernetes/pki/front-proxy-ca.crt
controller manager signs certificates and tokens:
  default/cp1 kube-controller-manager: |
    --cluster-signing-cert-file=/etc/kubernetes/pki/ca.crt
    --cluster-signing-key-file=/etc/kubernetes/pki/ca.key
    --root-ca-file=/etc/kubernetes/pki/ca.crt
    --service-account-private-key-file=/run/credentials/kube-controller-manager.service/sa.key
    LoadCredential=sa.key:/etc/kubernetes/pki/sa.key
    reads=/etc/kubernetes/pki/sa.key
    --use-service-account-credentials=true
    --controllers=*,bootstrapsigner,tokencleaner
    --node-cidr-mask-size=24
    --terminated-pod-gc-threshold=12500
    no --node-cidr-mask-size-...
    no --gateway=...
    no Wants=companion...
cluster DNS and the metrics server:
  default/cp1 cluster-dns: |
    --bind-address=192.0.2.11
    --port=10253
    --cluster-dns=10.96.0.10
  default/cp1 metrics-server: |
    --service-address=192.0.2.11
    --secure-port=4443
    --register=true
    --metric-resolution=15s
    --kubelet-use-node-status-port=true
    --kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname
    --requestheader-client-ca-file=/etc/kubernetes/pki/front-proxy-ca.crt
    --tls-cert-file=/etc/kubernetes/pki/metrics-server.crt
    --tls-private-key-file=/etc/kubernetes/pki/metrics-server.key
    no --bind-address=...
only the control plane has the keys that renew certificates:
  default/cp1 /etc/kubernetes/pki/front-proxy-ca.key /etc/kubernetes/pki/etcd/ca.key: file 0600 root
  default/cp1 kubeforge-renewal: ReadWritePaths="-/var/lib/kubelet/pki"
  default/w1 kubeforge-renewal: no ReadWritePaths=...kubelet...
  default/w1 upstream/e1 /etc/kubernetes/pki/ca.key /etc/kubernetes/pki/etcd/ca.key /etc/kubernetes/admin.conf: no file ...
HAProxy sends clients to a ready API server:
  ha/cp2 /etc/haproxy/haproxy.cfg: |
    mode tcp
    user haproxy
    maxconn 4000
    stats socket /run/haproxy/admin.sock mode 660 level admin
    option redispatch 1
    timeout connect 1s
    timeout client 4h
    timeout server 4h
    default_backend kube-apiserver
    balance leastconn
    server cp1 192.0.2.11:6443
    server cp3 192.0.2.13:6443
    use-server cp3 if { var(txn.server) -m str cp3 }
    option httpchk GET /readyz
    http-check expect rstatus ^(200|401)$
    option httpchk GET /livez
    http-check expect status 500
    default-server check inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions ...
    default-server check check-ssl verify required ca-file /etc/haproxy/kubernetes-ca.crt verifyhost kubernetes inter 1s ...
    default-server check check-ssl verify required ca-file /etc/haproxy/kubernetes-ca.crt verifyhost kubernetes inter 400ms ...
    shared
  ha/cp2 haproxy: |
    reload=true
    reads=[/etc/haproxy/haproxy.cfg /etc/haproxy/kubernetes-ca.crt]
    LimitNOFILE=8100
    ReadWritePaths=/run /var/lib/haproxy
  ha/cp2 packages(): service=haproxy
  upstream/lb1 /etc/haproxy/haproxy.cfg: bind *:6443 transparent
keepalived holds the virtual IP where HAProxy runs:
  ha/cp2 /etc/keepalived/keepalived.conf: |
    state BACKUP
    vrrp_version 3
    enable_script_security
    interface ens3
    virtual_router_id 51
    priority 190
    advert_int 0.3
    unicast_src_ip 192.0.2.12
    192.0.2.11
    192.0.2.13
    no 192.0.2.12
    no virtual_ipaddress_excluded ...
    script "/usr/bin/pgrep --exact haproxy"
    haproxy
    penalty
    yield
    vrrp_notify_fifo_script "/usr/bin/python3 -IS /etc/kubeforge/address_guard.py /etc/kubeforge/address_guard.json"
    file 0600 root
    shared
  ha/cp2 /etc/kubeforge/address_guard.json: |
    haproxy=/run/haproxy/admin.sock
    advert_interval=0.3
    instances.interface=ens3
    instances.own=192.0.2.12
    instances.peers=[192.0.2.11 192.0.2.13]
    instances.priority=190
    instances.router_id=51
  ha/cp2 interface(): |
    address=192.0.2.12
    required=true
  ha/cp2 keepalived: |
    reload=false
    reads=[/etc/keepalived/keepalived.conf /etc/kubeforge/address_guard.py /etc/kubeforge/address_guard.json]
  ha/cp2 packages(): |
    names=[keepalived procps]
    service=keepalived
the address guard and keepalived use the same files:
  ha/cp2 /etc/kubeforge/address_guard.json: |
    penalty_file=/run/kubeforge-vip.penalty
    instances.offset_files=[/run/kubeforge-vip.penalty]
    instances.yield_file=/run/kubeforge-vip.yield
  ha/cp2 /etc/keepalived/keepalived.conf: |
    file "/run/kubeforge-vip.penalty"
    file "/run/kubeforge-vip.yield"
    weight 1
    weight 0
    vrrp_notify_fifo /run/kubeforge-vip.fifo
  ha/cp2 keepalived: ReadWritePaths=/run
the address guard outlives the virtual IP, to close its connections:
  ha/cp2 keepalived: KillMode=mixed
  bundled/cp1 keepalived: KillMode=mixed
HAProxy closes connections only to a failing server, and only if another is ready:
  ha/cp2 /etc/haproxy/haproxy.cfg: |
    backend failing-cp3
    tcp-check set-var(check.has_alternative) var(proc.ready_checks),div(18),mul(check.votes),bool
    tcp-check set-var(check.abandon) ...failing-),nbsrv,and(check.has_alternative)
    tcp-check connect port var(check.abandon),iif(1,6443) ...
    tcp-request content set-var(txn.server) str(cp3) if { srv_is_up(readyz/cp3) } { var(txn.load),sub(txn.fewest) lt 0 }
    hard-stop-after 1h
    option clitcpka
    option srvtcpka
control-plane machines are backed up by default:
  default/cp1 cluster-backup.timer: |
    OnCalendar=*-*-* 3:30:00 UTC
    Persistent=true
    state=started
    WantedBy=timers.target
  examples/cp1 cluster-backup: |
    Type=oneshot
    Restart=no
    UMask=0077
    --kubeconfig=/etc/kubernetes/admin.conf
    --sealed-keys=/etc/kubernetes/pki/backup-keys.vault
    --etcd-servers=https://10.94.0.11:2379
    --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
    --etcd-certfile=/etc/kubernetes/pki/apiserver-etcd-client.crt
    --etcd-keyfile=/etc/kubernetes/pki/apiserver-etcd-client.key
  examples/cp1 /etc/kubernetes/pki/backup-keys.vault: file 0600 root
  examples/w1 roles: no cluster_backup
  ha/cp2 /etc/kubernetes/pki/backup-keys.vault /etc/kubernetes/pki/backup-store.json: absent
