---
- name: Base
  ansible.builtin.import_playbook: ../../../../../roles/base/molecule/default/verify.yml
- name: Cni
  ansible.builtin.import_playbook: ../../../../../roles/cni/molecule/default/verify.yml
- name: Containerd
  ansible.builtin.import_playbook: ../../../../../roles/containerd/molecule/default/verify.yml
- name: Volume backup
  ansible.builtin.import_playbook: ../../../../../roles/volume_backup/molecule/default/verify.yml
- name: Volume store
  ansible.builtin.import_playbook: ../../../../../roles/volume_store/molecule/default/verify.yml
- name: Notifier
  ansible.builtin.import_playbook: ../../../../../roles/notifier/molecule/default/verify.yml
