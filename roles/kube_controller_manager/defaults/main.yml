---
kube_controller_manager_bind_address: 127.0.0.1
kube_controller_manager_cluster_name: kubernetes
kube_controller_manager_node_cidr_mask_size: 24
kube_controller_manager_node_cidr_mask_size_ipv6: 64
kube_controller_manager_feature_gates: {}
kube_controller_manager_clean_up_legacy_tokens: true
kube_controller_manager_gateway: ""
kube_controller_manager_log_verbosity: 2
kube_controller_manager_extra_flags: {}
kube_controller_manager_program: /opt/kubeforge/venv/bin/kube-controller-manager
kube_controller_manager_upstream: {}
kube_controller_manager_is_sole: false
