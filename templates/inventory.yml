# A KubeForge inventory: an Ansible inventory with the cluster's settings under `kubeforge`.
# Preview it with `kubeforge plan`, and apply it with `kubeforge up`. docs/settings.md lists all settings.
# A setting that is commented out shows its default, unless it is marked as an example.
all:
  children:
    # Three control-plane machines tolerate the failure of one. They also run etcd and the API's load balancer.
    control_plane:
      hosts:
        cp1: {ansible_host: 192.0.2.11}
        cp2: {ansible_host: 192.0.2.12}
        cp3: {ansible_host: 192.0.2.13}
    workers:
      hosts:
        w1: {ansible_host: 192.0.2.21, kubeforge_node_labels: {gateway: enabled}}
        w2:
          ansible_host: 192.0.2.22
          kubeforge_node_labels: {gateway: enabled}
          # kubeforge_node_taints: ["dedicated=gpu:NoSchedule"]  # example
  vars:
    ansible_user: root              # or a user with sudo
    # ansible_ssh_private_key_file: ~/.ssh/id_ed25519  # example

    kubeforge:
      name: my-cluster

      # The API's virtual IP moves between the control-plane machines. Choose an unused address in their subnet.
      api:
        vip: 192.0.2.10
        # host: api.example.org     # example: a DNS name for the virtual IP

      # Each control-plane machine keeps nightly backups of the cluster, unless you set a target.
      # backup: {target: "operator:backups"}  # example: a directory on this computer; see docs/backup.md for S3

      # Download supported releases of etcd, containerd, runc and the CNI plugins.
      software:
        source: upstream            # or distribution, whose packages may be past end of life

      # Serve Ingresses and Gateways on ports 80 and 443 of the nodes with this label. Only they can read TLS keys.
      gateway:
        enabled: true
        node_selector: {gateway: enabled}

      # These networks must not overlap with the machines' network, and changing them later restarts pods.
      # pod_cidr: 10.244.0.0/16
      # service_cidr: 10.96.0.0/12

      # Use the mode vxlan if the machines are in several subnets.
      # network: {mode: routes}

      # Services of type LoadBalancer need unused addresses in the machines' subnet.
      # metal_load_balancer: {addresses: [192.0.2.100-192.0.2.120]}  # example
