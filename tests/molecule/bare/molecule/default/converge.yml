---
- name: Converge
  hosts: cluster
  gather_facts: false
  roles:
    - base
    - cni
    - containerd
    - volume_backup
    - volume_store
    - notifier
