---
cluster_backup_cluster_name: kubernetes
cluster_backup_calendar: []
cluster_backup_keep: 7
cluster_backup_target: /var/backups/kubeforge
cluster_backup_store: {}
cluster_backup_sealed_keys: ""
cluster_backup_datastore: ""
cluster_backup_etcd_servers: []
cluster_backup_encryption_config: ""
cluster_backup_service_cidr: ""
cluster_backup_log_verbosity: 2
cluster_backup_program: /opt/kubeforge/venv/bin/cluster-backup
