---
# Restores the backup `kubeforge_data_file` and applies `kubeforge_data_changes` to it. No service stops until every member
# has been reached and has prepared its new data directory. The previous data stays on each member's disk.
# The API servers stay stopped until resume.yml starts them.

- name: Connect
  hosts: control_plane:etcd
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Inspect the machine
      kubeforge.machine.facts:

- name: Prepare
  hosts: "{{ kubeforge_holders | default('etcd') }}"
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check how the revision can be raised
      kubeforge.machine.datastore:
        operation: inspect
        store: "{{ kubeforge_datastore }}"
        data: "{{ kubeforge_data }}"
        owner: "{{ kubeforge_data_owner }}"
      register: kubeforge_restore

    - name: Restore the backup into a new data directory
      kubeforge.machine.datastore:
        operation: prepare
        store: "{{ kubeforge_datastore }}"
        data: "{{ kubeforge_data }}"
        owner: "{{ kubeforge_data_owner }}"
        file: "{{ kubeforge_data_file }}"
        changes: "{{ kubeforge_data_changes if kubeforge_datastore == 'sqlite' else '' }}"
        revision: "{{ kubeforge_data_revision | default(0) }}"
        # All members raise the revision in the same way, because their data must be identical.
        edit: "{{ ansible_play_hosts_all | map('extract', hostvars, ['kubeforge_restore', 'needs_edit']) is any }}"
        member: "{{ kubeforge_etcd_restore_flags }}"

- name: Stop the API
  hosts: control_plane
  gather_facts: false
  any_errors_fatal: true
  tasks:
    # This also disables the unit, so that a reboot cannot start it on a partial restore. The next run starts it again.
    - name: Stop the API server
      kubeforge.machine.unit: {name: kube-apiserver, state: stopped}

- name: Switch
  hosts: "{{ kubeforge_holders | default('etcd') }}"
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Stop etcd
      kubeforge.machine.unit: {name: etcd, state: stopped}
      when: kubeforge_datastore == 'etcd'

    - name: Switch to the new data
      kubeforge.machine.datastore:
        operation: switch
        store: "{{ kubeforge_datastore }}"
        data: "{{ kubeforge_data }}"
        owner: "{{ kubeforge_data_owner }}"

    - name: Start etcd
      kubeforge.machine.unit: {name: etcd}
      when: kubeforge_datastore == 'etcd'

    - name: Adapt the restored objects to this cluster
      kubeforge.machine.datastore:
        operation: change
        store: "{{ kubeforge_datastore }}"
        data: "{{ kubeforge_data }}"
        owner: "{{ kubeforge_data_owner }}"
        changes: "{{ kubeforge_data_changes }}"
      run_once: true
      when: kubeforge_datastore == 'etcd'
