---
# Migrates a cluster from SQLite to etcd on the same machine. Other etcd members join afterwards.
# The API server's unit points to SQLite until the copy is complete, so an interrupted run starts over.

- name: Move the data
  hosts: control_plane
  gather_facts: false
  tasks:
    - name: Inspect the machine
      kubeforge.machine.facts:

    - name: Run an etcd member
      ansible.builtin.import_role: {name: etcd, rolespec_validate: false}

    - name: Python services
      ansible.builtin.import_role: {name: python_services, rolespec_validate: false}

    - name: Wait for etcd
      kubeforge.machine.ready: {names: [etcd]}

    # A client that resumed a watch at one of SQLite's revisions would silently miss changes.
    - name: Make etcd continue above SQLite's revisions
      block:
        - name: Raise the revision in a copy of the unused etcd
          kubeforge.machine.datastore:
            operation: renumber
            store: etcd
            data: /var/lib/etcd
            owner: etcd
            revision: "{{ kubeforge_data_revision }}"
            member: "{{ kubeforge_etcd_restore_flags }}"

        - name: Stop etcd
          kubeforge.machine.unit: {name: etcd, state: stopped}

        - name: Switch to the copy
          kubeforge.machine.datastore: {operation: switch, store: etcd, data: /var/lib/etcd, owner: etcd}
          register: kubeforge_switch

        - name: Remove the unused original
          kubeforge.machine.shell:
            script: rm -rf -- {{ kubeforge_switch.kept | quote }}

        - name: Start etcd
          kubeforge.machine.unit: {name: etcd}

        - name: Wait for etcd again
          kubeforge.machine.ready: {names: [etcd]}

    - name: Copy the data while writes are stopped
      block:
        - name: Stop the API server
          kubeforge.machine.unit: {name: kube-apiserver, state: stopped}

        - name: Copy the data
          kubeforge.machine.shell:
            script: >-
              /opt/kubeforge/venv/bin/python3 -m control_plane.apiserver.storage.migrate_to_etcd
              --etcd-cafile=/etc/kubernetes/pki/etcd/ca.crt
              --etcd-certfile=/etc/kubernetes/pki/etcd/healthcheck-client.crt
              --etcd-keyfile=/etc/kubernetes/pki/etcd/healthcheck-client.key
              /var/lib/kube-apiserver/state.db https://127.0.0.1:2379
      rescue:
        - name: Resume with the old datastore
          kubeforge.machine.unit: {name: kube-apiserver}

        - name: Report the failure
          ansible.builtin.fail:
            msg: "{{ ansible_failed_result.stderr | default(ansible_failed_result.msg, true) }}"

    - name: API server
      ansible.builtin.import_role: {name: kube_apiserver, rolespec_validate: false}

    - name: Wait for the API server
      kubeforge.machine.ready: {names: [kube-apiserver]}

- name: Restart the other services
  ansible.builtin.import_playbook: restart.yml
