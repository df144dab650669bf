# What staging and production share. See docs/inventory.md.
all:
  vars:
    ansible_user: admin
    kubeforge:
      network: {mode: vxlan}
      gateway: {enabled: true}
      backup: {schedule: 6h, keep: 28}
      component_flags:
        kube-apiserver: {max-requests-inflight: 800}
  children:
    workers:
      vars:
        kubeforge_node_labels: {example.com/tier: apps}
        kubelet: {max_pods: 200}
