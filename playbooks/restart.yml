---
# Restarts the services that have cached objects from before the datastore's contents were replaced.
# Proxies have none, and keep running, as do `kubeforge_kept_units`. What serves traffic never restarts everywhere at once.
- name: Restart
  hosts: all
  gather_facts: false
  strategy: free
  tasks:
    # It gives up a lost datastore, which only --start-empty allows.
    - name: Check the datastore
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
          {{ kubeforge_units | difference(['etcd', 'haproxy', 'keepalived', 'containerd', 'gateway-haproxy']
             + ['cluster-dns', 'gateway', 'kube-network', 'kube-proxy'] + kubeforge_kept_units | default([])
             + ([] if kubeforge_restart_api_servers | default(false) else ['kube-apiserver'])) | sort }}
      tags: [restart]

    - name: Wait for the services
      kubeforge.machine.ready:
        names: "{{ kubeforge_units | reject('in', ['etcd', 'cluster-dns', 'gateway', 'kube-network', 'kube-proxy']) | list }}"

- name: Restart the network's agents, on a third of the machines at a time
  hosts: all
  gather_facts: false
  serial: 34%
  vars:
    kubeforge_agents: "{{ kubeforge_units | select('in', ['gateway', 'kube-network', 'kube-proxy']) | list }}"
  tasks:
    - name: Restart the agents
      kubeforge.machine.restart: {names: "{{ kubeforge_agents }}"}
      tags: [restart]

    - name: Wait for the agents
      kubeforge.machine.ready: {names: "{{ kubeforge_agents }}"}

- name: Restart cluster DNS, on one machine at a time
  hosts: control_plane
  gather_facts: false
  serial: 1
  tasks:
    - name: Restart cluster DNS
      kubeforge.machine.restart:
        names: "{{ kubeforge_units | intersect(['cluster-dns']) | difference(kubeforge_kept_units | default([])) }}"
      tags: [restart]

    - name: Wait for cluster DNS
      kubeforge.machine.ready: {names: "{{ kubeforge_units | intersect(['cluster-dns']) }}"}
