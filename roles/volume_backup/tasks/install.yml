---
- name: Install restic
  kubeforge.machine.software:
    packages: ["{{ volume_backup_restic_release }}"]
