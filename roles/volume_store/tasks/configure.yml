---
- name: Configure the storage of volume backups
  kubeforge.machine.files:
    files: "{{ (__volume_store_key_files if volume_store_keys else []) + __volume_store_written }}"
  vars:
    __volume_store_key_files:
      - {copy: "{{ volume_store_keys }}", dest: /etc/kubernetes/pki/volume-backup.keys, mode: "0600", secret: true}
      - {copy: "{{ volume_store_sealed_key }}", dest: /etc/kubernetes/pki/volume-backup.vault, mode: "0600", secret: true}
    __volume_store_written:
      - {template: volume-store.json.j2, dest: /etc/kubernetes/volume-store.json, mode: "0600", secret: true}
      - template: service.j2
        dest: /etc/systemd/system/kubeforge-volume-store.service
        vars: {unit: "{{ __volume_store_unit }}"}
      - {template: volume-store.socket.j2, dest: /etc/systemd/system/kubeforge-volume-store.socket}
      - template: service.j2
        dest: /etc/systemd/system/kubeforge-volume-proof.service
        vars: {unit: "{{ __volume_store_proof_unit }}"}
      - {template: volume-proof.timer.j2, dest: /etc/systemd/system/kubeforge-volume-proof.timer}
  register: __volume_store_files
