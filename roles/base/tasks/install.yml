---
- name: Proxy
  ansible.builtin.import_tasks: proxy.yml
  when: __base_has_apt

- name: Trusted CAs
  ansible.builtin.import_tasks: trusted_cas.yml

- name: Install the base packages
  kubeforge.machine.packages:
    names: "{{ base_packages + base_volume_packages + (['nftables'] if base_firewall_without_metadata else []) }}"
