---
argument_specs:
  main:
    short_description: Scheduled backups of the cluster's objects
    options:
      cluster_backup_cluster_name:
        description: The cluster name, which is the prefix of each backup's name.
        type: str
        default: kubernetes
      cluster_backup_node_name:
        description: The name of this node.
        type: str
        required: true
      cluster_backup_calendar:
        description: The schedule, as systemd calendar events. An empty list disables scheduled backups.
        type: list
        elements: str
        default: []
      cluster_backup_keep:
        description: The number of backups to keep.
        type: int
        default: 7
      cluster_backup_target:
        description: The directory for backups on this machine, or s3://bucket/prefix.
        type: str
        default: /var/backups/kubeforge
      cluster_backup_store:
        description: The endpoint and credentials of the object store. Empty for a local directory.
        type: dict
        default: {}
      cluster_backup_sealed_keys:
        description: A file on the admin host with the encrypted keys for Secrets, if there is one.
        type: str
        default: ""
      cluster_backup_datastore:
        description: The URL of the embedded datastore, as passed to the API server. Empty for etcd.
        type: str
        default: ""
      cluster_backup_etcd_servers:
        description: The etcd endpoints, in order of preference.
        type: list
        elements: str
        default: []
      cluster_backup_encryption_config:
        description: The API server's encryption configuration, with which proofs decrypt, if it is a custom one.
        type: str
        default: ""
      cluster_backup_service_cidr:
        description: The Service CIDRs, as passed to the API server.
        type: str
        default: ""
      cluster_backup_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      cluster_backup_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/cluster-backup
