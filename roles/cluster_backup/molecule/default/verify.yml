---
- name: Verify
  hosts: cluster
  gather_facts: false
  tasks:
    - name: Check the timer
      ansible.builtin.systemd_service: {name: cluster-backup.timer}
      register: __timer
      failed_when: >-
        __timer.status.ActiveState != 'active' or __timer.status.UnitFileState != 'enabled'
        or '*-*-* 00:00:00 UTC' not in __timer.status.TimersCalendar or __timer.status.Persistent != 'yes'

    - name: Run a backup as the timer does
      ansible.builtin.systemd_service: {name: cluster-backup.service, state: started}

    - name: Check that the backup exists
      ansible.builtin.find:
        paths: /var/backups/kubeforge
        patterns: molecule-*.tar
      register: __found
      failed_when: __found.matched != 1 or __found.files[0].mode != '0600'
