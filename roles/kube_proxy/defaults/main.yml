---
kube_proxy_packages:
  - nftables
  - conntrack
kube_proxy_mode: nftables
kube_proxy_set_conntrack: true
kube_proxy_feature_gates: {}
kube_proxy_log_verbosity: 2
kube_proxy_extra_flags: {}
kube_proxy_program: /opt/kubeforge/venv/bin/kube-proxy
kube_proxy_address: 0.0.0.0
kube_proxy_upstream: {}
kube_proxy_config: {}
