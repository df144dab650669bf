---
- name: Datastore
  ansible.builtin.import_playbook: ../../../../../roles/etcd/molecule/default/converge.yml
- name: Load balancers
  ansible.builtin.import_playbook: ../../../../../roles/keepalived/molecule/default/converge.yml
