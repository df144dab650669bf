---
# Restarts the services that have cached objects from before the datastore's contents were replaced.
- name: Restart
  hosts: all
  gather_facts: false
  strategy: free
  tasks:
    - name: Give up the lost datastore, only with --start-empty
      kubeforge.machine.datastore:
        operation: abandon
        store: "{{ kubeforge_datastore | default('etcd') }}"
        data: /var/lib/kube-apiserver/state.db
        owner: kube-apiserver
      when: kubeforge_restart_api_servers | default(false) and inventory_hostname in groups.control_plane
      tags: [restart]

    - name: Restart the services
      kubeforge.machine.restart:
        names: >-
          {{ kubeforge_units | difference(['etcd', 'haproxy', 'keepalived', 'containerd']
             + ([] if kubeforge_restart_api_servers | default(false) else ['kube-apiserver'])) }}
      tags: [restart]

    - name: Wait for the services
      kubeforge.machine.ready: {names: "{{ kubeforge_units | difference(['etcd']) }}"}
