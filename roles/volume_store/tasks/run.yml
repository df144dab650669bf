---
- name: Listen for volume backups
  kubeforge.machine.unit:
    name: kubeforge-volume-store.socket
    changed: "{{ __volume_store_files is changed }}"

- name: Prove the copies each night
  kubeforge.machine.unit:
    name: kubeforge-volume-proof.timer
    changed: "{{ __volume_store_files is changed }}"
