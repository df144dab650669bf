---
all:
  vars:
    kubeforge:
      name: molecule-several
      provider: local
      api: {vip: 10.90.46.5}
      local: {network: 10.90.46.0/24}
  children:
    load_balancer:
      hosts:
        k1: {ansible_host: 10.90.46.11}
        k2: {ansible_host: 10.90.46.12}
    etcd:
      hosts:
        k1: {}
        h2: {}
        h3: {}
    control_plane:
      hosts:
        h2: {ansible_host: 10.90.46.13}
        h3: {ansible_host: 10.90.46.14}
