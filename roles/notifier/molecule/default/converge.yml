---
- name: Converge
  hosts: cluster
  gather_facts: false
  pre_tasks:
    - name: Inspect the machine
      kubeforge.machine.facts:
  roles:
    - notifier
