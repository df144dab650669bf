---
volume_backup_path: /var/lib/kubeforge/volumes
volume_backup_log_verbosity: 2
volume_backup_program: /opt/kubeforge/venv/bin/volume-backup
