---
all:
  vars:
    kubeforge:
      name: molecule-bare
      provider: local
      cgroup_driver: cgroupfs
      local: {network: 10.90.45.0/24, image: bare}
      registries:
        registry.invalid: {mirrors: ["https://mirror.invalid"], username: me, password: secret}
      backup: {schedule: 1d, volumes: true}
      notifications: {webhook_url: "https://hooks.invalid/secret"}
      runtimes: {crun: {}}
  children:
    control_plane:
      hosts:
        b1: {ansible_host: 10.90.45.11}
