---
__volume_backup_config:
  servers: "{{ volume_backup_servers }}"
  path: "{{ volume_backup_path }}"
  restic: "{{ volume_backup_restic_release.directory }}/restic"
__volume_backup_unit:
  description: Backup of this node's local volumes
  program: "{{ volume_backup_program }}"
  folder: "{{ volume_backup_path }}"
  flags: {v: "{{ volume_backup_log_verbosity }}"}
  type: oneshot
  service:
    - Restart=no
    - TimeoutStartSec=infinity
    - UMask=0077
    - NoNewPrivileges=yes
    # restic's memory grows with the number of files, which tenants decide.
    - OOMScoreAdjust=500
    - MemoryMax=50%
    - OOMPolicy=continue
    - ExecStopPost={{ volume_backup_program }} --thaw
