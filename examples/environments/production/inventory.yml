# kubeforge up -i common.yml -i production/inventory.yml
all:
  vars:
    kubeforge:
      name: production
      api: {vip: 198.51.100.10}
  children:
    control_plane:
      hosts:
        cp1: {ansible_host: 198.51.100.11}
        cp2: {ansible_host: 198.51.100.12}
        cp3: {ansible_host: 198.51.100.13}
    workers:
      hosts:
        w1: {ansible_host: 198.51.100.21}
        w2:
          ansible_host: 198.51.100.22
          kubeforge_node_labels: {example.com/disk: fast}
