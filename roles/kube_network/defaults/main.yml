---
kube_network_packages:
  - nftables
kube_network_announcer_packages:
  - keepalived
kube_network_bgp: {}
kube_network_bgp_packages:
  - bird2
kube_network_load_balancer_addresses: []
kube_network_load_balancer_interface: ""
kube_network_load_balancer_router_ids: 100-250
kube_network_mode: routes
kube_network_mtu: 0
kube_network_vxlan_port: 8472
kube_network_vxlan_checksum_offload: auto
kube_network_encryption: none
kube_network_encryption_packages:
  none: []
  wireguard: [wireguard-tools]
  ipsec: [charon-systemd, strongswan-swanctl, libstrongswan-standard-plugins]
kube_network_cni_bin_dir: /usr/lib/cni
kube_network_cni_conf_dir: /etc/cni/net.d
kube_network_log_verbosity: 2
kube_network_extra_flags: {}
kube_network_program: /opt/kubeforge/venv/bin/kube-network
