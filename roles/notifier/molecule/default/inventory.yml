---
all:
  vars:
    kubeforge:
      name: molecule-notifier
      provider: local
      datastore: sqlite
      notifications: {webhook_url: "https://hooks.invalid/secret"}
      local: {network: 10.90.59.0/24}
  children:
    control_plane:
      hosts:
        m1: {ansible_host: 10.90.59.11}
