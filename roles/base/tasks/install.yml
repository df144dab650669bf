---
- name: Proxy
  ansible.builtin.import_tasks: proxy.yml

- name: Install the base packages
  kubeforge.machine.packages:
    names: "{{ base_packages + base_volume_packages + (['nftables'] if base_firewall_without_metadata else []) }}"
