---
volume_store_target: /var/backups/kubeforge
volume_store_store: {}
volume_store_keep: 7
volume_store_proof_days: 7
volume_store_keys: ""
volume_store_sealed_key: ""
volume_store_restic: restic
volume_store_log_verbosity: 2
volume_store_program: /opt/kubeforge/venv/bin/volume-store
