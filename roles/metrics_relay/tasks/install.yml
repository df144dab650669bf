---
- name: Create the user of metrics-relay
  kubeforge.machine.users:
    group: kubernetes
    names: "{{ ['metrics-relay'] if metrics_relay_state == 'present' else [] }}"
