# What staging and production share. Paths start in this directory.
all:
  vars:
    ansible_user: admin
    kubeforge:
      network: {mode: vxlan}
      gateway: {enabled: true}
      backup: {schedule: 6h, keep: 28}
      component_flags:
        kube-apiserver: {max-requests-inflight: 800}
      registries:
        registry.example.com: {username: cluster, password: "{{ vault_registry }}"}
      addons:
        - {name: teams, manifests: [addons/teams.yaml]}
  children:
    workers:
      vars:
        kubeforge_node_labels: {example.com/tier: apps}
        kubelet: {max_pods: 200}
