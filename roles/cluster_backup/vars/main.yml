---
__cluster_backup_keys: /etc/kubernetes/pki/backup-keys.vault
__cluster_backup_store: /etc/kubernetes/pki/backup-store.json
__cluster_backup_etcd_flags:
  etcd-servers: "{{ cluster_backup_etcd_servers | join(',') }}"
  etcd-cafile: /etc/kubernetes/pki/etcd/ca.crt
  etcd-certfile: /etc/kubernetes/pki/apiserver-etcd-client.crt
  etcd-keyfile: /etc/kubernetes/pki/apiserver-etcd-client.key
__cluster_backup_flags:
  cluster-name: "{{ cluster_backup_cluster_name }}"
  datastore-timeout: 5m
  hostname-override: "{{ cluster_backup_node_name }}"
  keep: "{{ cluster_backup_keep }}"
  kubeconfig: /etc/kubernetes/admin.conf
  proof-unit: kubeforge-backup-proof.service
  sealed-keys: "{{ __cluster_backup_keys }}"
  state-directory: /var/lib/kubeforge/cluster-backup
  store-config: "{{ __cluster_backup_store if cluster_backup_store else none }}"
  target: "{{ cluster_backup_target }}"
  v: "{{ cluster_backup_log_verbosity }}"
__cluster_backup_unit:
  description: Backup of the Kubernetes cluster's objects
  program: "{{ cluster_backup_program }}"
  flags: >-
    {{ __cluster_backup_flags | combine({'datastore': cluster_backup_datastore} if cluster_backup_datastore
    else __cluster_backup_etcd_flags) }}
  type: oneshot
  service: [Restart=no, TimeoutStartSec=1h, UMask=0077]
__cluster_backup_proof_directory: /var/lib/kubeforge/cluster-backup/proof
__cluster_backup_proof_unit:
  description: Proof of the newest backup of the cluster's objects
  program: "{{ cluster_backup_program }}"
  flags: >-
    {{ __cluster_backup_flags | combine({'prove': true, 'proof-unit': none, 'sealed-keys': none, 'datastore-timeout': none,
    'encryption-provider-config': cluster_backup_encryption_config or none,
    'service-cluster-ip-range': cluster_backup_service_cidr or none}) }}
  type: exec
  service:
    - Restart=no
    - RuntimeMaxSec=2h
    - UMask=0077
    - NoNewPrivileges=yes
    - Environment=TMPDIR={{ __cluster_backup_proof_directory }}
    - ExecStartPre=/bin/mkdir -p {{ __cluster_backup_proof_directory }}
    - ExecStopPost=/bin/rm -rf {{ __cluster_backup_proof_directory }}
    - Nice=19
    - CPUWeight=10
    - IOSchedulingClass=idle
    - OOMScoreAdjust=1000
    - MemoryMax=40%
    - OOMPolicy=continue
    # It holds decrypted Secrets.
    - MemorySwapMax=0
    - LimitCORE=0
