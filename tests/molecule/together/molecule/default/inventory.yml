---
all:
  vars:
    kubeforge:
      name: molecule-together
      provider: local
      datastore: sqlite
      local: {network: 10.90.44.0/24}
      backup: {schedule: 1d, keep: 2}
      component_flags:
        cluster-dns: {allow-cidrs: 10.90.44.0/24}
      gateway: {enabled: true}
      monitoring: {enabled: true}
      # Nobody is there: what waits is seen.
      logs: {store: loki, url: "http://127.0.0.1:3100", username: me, password: secret}
      metal_load_balancer: {addresses: [10.90.44.100-10.90.44.101]}
  children:
    control_plane:
      hosts:
        m1: {ansible_host: 10.90.44.11}
