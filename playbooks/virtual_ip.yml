---
# Changes the API's virtual IPs on all load balancers at the same time: see kubeforge/migrations/api_address.py.

- name: Virtual IPs
  hosts: api_address
  gather_facts: false
  tasks:
    - name: Check for an interrupted rollout
      kubeforge.machine.rollout: {operation: begin}
    - name: Inspect the machine
      kubeforge.machine.facts:
    - name: Virtual IP
      ansible.builtin.import_role: {name: keepalived, rolespec_validate: false}
