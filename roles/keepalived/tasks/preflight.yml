---
- name: Find the interface that has the machine's address
  kubeforge.machine.interface:
    address: "{{ keepalived_address }}"
    required: "{{ not keepalived_interface }}"
  register: __keepalived_link
