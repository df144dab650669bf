# kubeforge up -i common.yml -i staging/inventory.yml
all:
  vars:
    kubeforge:
      name: staging
      backup: {keep: 4}
      component_flags:
        kube-apiserver: {max-requests-inflight: 200}
  children:
    control_plane:
      hosts:
        staging-cp1: {ansible_host: 192.0.2.11}
    workers:
      hosts:
        staging-w1: {ansible_host: 192.0.2.21}
