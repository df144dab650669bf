---
all:
  vars:
    kubeforge:
      name: molecule-metrics-relay
      provider: local
      datastore: sqlite
      monitoring: {enabled: true}
      local: {network: 10.90.58.0/24}
  children:
    control_plane:
      hosts:
        m1: {ansible_host: 10.90.58.11}
