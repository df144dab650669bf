---
argument_specs:
  main:
    short_description: volume-store, which writes the nodes' volume backups to the backup target
    options:
      volume_store_address:
        description: The address and port to listen on. The API server's certificate must have the address.
        type: str
        required: true
      volume_store_schedule:
        description: The schedule of the backups, as a cron expression.
        type: str
        required: true
      volume_store_target:
        description: The directory for backups on this machine, or s3://bucket/prefix.
        type: str
        default: /var/backups/kubeforge
      volume_store_store:
        description: The endpoint and credentials of the object store. Empty for a local directory.
        type: dict
        default: {}
      volume_store_keep:
        description: The number of copies to keep of each volume.
        type: int
        default: 7
      volume_store_proof_days:
        description: The number of nights within which all data is read back.
        type: int
        default: 7
      volume_store_keys:
        description: The file on the admin host with the keys of the copies. Only a dry run may lack it.
        type: str
        default: ""
      volume_store_sealed_key:
        description: The file on the admin host with the current key, encrypted with the passphrase.
        type: str
        default: ""
      volume_store_restic:
        description: The name or path of restic.
        type: str
        default: restic
      volume_store_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      volume_store_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/volume-store
