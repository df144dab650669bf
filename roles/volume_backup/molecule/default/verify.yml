---
- name: Verify
  hosts: cluster
  gather_facts: false
  tasks:
    - name: Check the timer
      ansible.builtin.systemd_service: {name: kubeforge-volume-backup.timer}
      register: __timer
      failed_when: >-
        __timer.status.ActiveState != 'active' or __timer.status.UnitFileState != 'enabled'
        or '*-*-* 00:00:00 UTC' not in __timer.status.TimersCalendar

    - name: Check that restic runs
      ansible.builtin.command: "{{ volume_backup_restic_release.directory }}/restic version"
      changed_when: false
