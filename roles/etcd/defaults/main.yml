---
etcd_packages: [etcd-server, etcd-client]
etcd_data_dir: /var/lib/etcd
etcd_client_port: 2379
etcd_peer_port: 2380
etcd_metrics_port: 2381
etcd_cluster_token: kubeforge
etcd_heartbeat_interval: 100
etcd_election_timeout: 1000
etcd_snapshot_count: 10000
etcd_quota_backend_bytes: 8589934592
etcd_unsupported_arch: ""
etcd_cluster_exists: false
etcd_hardened: false
etcd_extra_flags: {}
etcd_release: {}
