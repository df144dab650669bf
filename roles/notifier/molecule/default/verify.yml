---
- name: Verify
  hosts: cluster
  gather_facts: false
  tasks:
    - name: Check the notifier's timer
      ansible.builtin.systemd_service: {name: kubeforge-notifier.timer}
      register: __timer
      failed_when: __timer.status.ActiveState != 'active'

    - name: Check that only root can read the URL
      ansible.builtin.stat: {path: /etc/kubernetes/notifier.json}
      register: __config
      failed_when: __config.stat.mode != '0600'
