---
- name: Run keepalived
  kubeforge.machine.unit:
    name: keepalived
    reads: [/etc/keepalived/keepalived.conf, /etc/kubeforge/address_guard.py, /etc/kubeforge/address_guard.json]
    changed: "{{ __keepalived_files is changed }}"
    reload: "{{ keepalived_reloads }}"
