---
- name: Python services
  ansible.builtin.import_playbook: ../../../../../roles/python_services/molecule/default/verify.yml
- name: Kube apiserver
  ansible.builtin.import_playbook: ../../../../../roles/kube_apiserver/molecule/default/verify.yml
- name: Kube scheduler
  ansible.builtin.import_playbook: ../../../../../roles/kube_scheduler/molecule/default/verify.yml
- name: Kube controller manager
  ansible.builtin.import_playbook: ../../../../../roles/kube_controller_manager/molecule/default/verify.yml
- name: Kubelet
  ansible.builtin.import_playbook: ../../../../../roles/kubelet/molecule/default/verify.yml
- name: Kube network
  ansible.builtin.import_playbook: ../../../../../roles/kube_network/molecule/default/verify.yml
- name: Cloud controller manager
  ansible.builtin.import_playbook: ../../../../../roles/cloud_controller_manager/molecule/default/verify.yml
- name: Kube proxy
  ansible.builtin.import_playbook: ../../../../../roles/kube_proxy/molecule/default/verify.yml
- name: Cluster dns
  ansible.builtin.import_playbook: ../../../../../roles/cluster_dns/molecule/default/verify.yml
- name: Metrics server
  ansible.builtin.import_playbook: ../../../../../roles/metrics_server/molecule/default/verify.yml
- name: Node storage
  ansible.builtin.import_playbook: ../../../../../roles/node_storage/molecule/default/verify.yml
- name: Gateway
  ansible.builtin.import_playbook: ../../../../../roles/gateway/molecule/default/verify.yml
- name: Log shipper
  ansible.builtin.import_playbook: ../../../../../roles/log_shipper/molecule/default/verify.yml
- name: Metrics relay
  ansible.builtin.import_playbook: ../../../../../roles/metrics_relay/molecule/default/verify.yml
- name: Cluster backup
  ansible.builtin.import_playbook: ../../../../../roles/cluster_backup/molecule/default/verify.yml
- name: Renewal
  ansible.builtin.import_playbook: ../../../../../roles/renewal/molecule/default/verify.yml
