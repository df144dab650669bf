# A KubeForge inventory for a single-node cluster on this computer. docs/settings.md lists all settings.
# Preview it with `kubeforge plan`, and apply it with `kubeforge up`.
all:
  children:
    control_plane:
      hosts:
        "NODE_NAME":
          ansible_connection: local
          ansible_host: "NODE_ADDRESS"  # if it changes, correct it here and run `kubeforge up`
          kubeforge_node_labels: {gateway: enabled}
          kubeforge_node_taints: []     # keep running pods here, with their local volumes, once there are workers
    # Other machines are reached over SSH. For more control-plane machines, see docs/machines.md.
    # workers:
    #   hosts:
    #     w1: {ansible_host: 192.0.2.21, ansible_user: root}  # example

  vars:
    kubeforge:
      name: my-cluster

      # An HA control plane needs etcd. `up` moves the data when you change this.
      datastore: sqlite

      # Let the sizes of PVCs add up to more than the disk, because charts often request more than they use.
      node_storage: {overcommit: true}

      # Download supported releases of containerd, runc and the CNI plugins.
      software:
        source: upstream            # or distribution, whose packages may be past end of life

      # Serve Ingresses and Gateways on ports 80 and 443 of the nodes with this label. Only they can read TLS keys.
      gateway:
        enabled: true
        node_selector: {gateway: enabled}

      # Serve Services of type LoadBalancer on the node's own address. The host firewall does not filter their ports.
      metal_load_balancer: {node_addresses: true}
