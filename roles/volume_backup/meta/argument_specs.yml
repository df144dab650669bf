---
argument_specs:
  main:
    short_description: Scheduled backups of a node's local volumes
    options:
      volume_backup_calendar:
        description: The schedule, as systemd calendar events.
        type: list
        elements: str
        required: true
      volume_backup_servers:
        description: The addresses and ports of volume-store, in order of preference.
        type: list
        elements: str
        required: true
      volume_backup_path:
        description: The directory of the volumes.
        type: path
        default: /var/lib/kubeforge/volumes
      volume_backup_restic_release:
        description: The package for kubeforge.machine.software.
        type: dict
        required: true
      volume_backup_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      volume_backup_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/volume-backup
