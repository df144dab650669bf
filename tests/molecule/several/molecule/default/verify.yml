---
- name: Etcd
  ansible.builtin.import_playbook: ../../../../../roles/etcd/molecule/default/verify.yml
- name: Haproxy
  ansible.builtin.import_playbook: ../../../../../roles/haproxy/molecule/default/verify.yml
- name: Keepalived
  ansible.builtin.import_playbook: ../../../../../roles/keepalived/molecule/default/verify.yml
