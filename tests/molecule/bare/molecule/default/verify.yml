---
- name: Base
  ansible.builtin.import_playbook: ../../../../../roles/base/molecule/default/verify.yml
- name: Cni
  ansible.builtin.import_playbook: ../../../../../roles/cni/molecule/default/verify.yml
- name: Containerd
  ansible.builtin.import_playbook: ../../../../../roles/containerd/molecule/default/verify.yml
