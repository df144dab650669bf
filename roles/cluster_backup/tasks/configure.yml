---
- name: Configure scheduled backups
  kubeforge.machine.files:
    files: "{{ __cluster_backup_written if cluster_backup_calendar else [] }}"
    absent: "{{ ([] if cluster_backup_calendar and cluster_backup_sealed_keys else [__cluster_backup_keys])
      + ([] if cluster_backup_calendar and cluster_backup_store else [__cluster_backup_store]) }}"
  vars:
    __cluster_backup_written: "{{ __cluster_backup_units + (__cluster_backup_key_files if cluster_backup_sealed_keys else [])
      + (__cluster_backup_store_files if cluster_backup_store else []) }}"
    __cluster_backup_key_files:
      - copy: "{{ cluster_backup_sealed_keys }}"
        dest: "{{ __cluster_backup_keys }}"
        mode: "0600"
        secret: true
    __cluster_backup_store_files:
      - template: backup-store.json.j2
        dest: "{{ __cluster_backup_store }}"
        mode: "0600"
        secret: true
    __cluster_backup_units:
      - template: service.j2
        dest: /etc/systemd/system/cluster-backup.service
        vars: {unit: "{{ __cluster_backup_unit }}"}
      - template: service.j2
        dest: /etc/systemd/system/kubeforge-backup-proof.service
        vars: {unit: "{{ __cluster_backup_proof_unit }}"}
      - template: cluster-backup.timer.j2
        dest: /etc/systemd/system/cluster-backup.timer
  register: __cluster_backup_files
