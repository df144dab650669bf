---
__kube_network_kubeconfig: /etc/kubernetes/kube-network.conf
__kube_network_bgp_config: /etc/kubernetes/kube-network-bgp.json
__kube_network_flags:
  bgp-config: "{{ __kube_network_bgp_config if kube_network_bgp else none }}"
  cluster-cidr: "{{ kube_network_cluster_cidr }}"
  cni-bin-dir: "{{ kube_network_cni_bin_dir }}"
  cni-conf-dir: "{{ kube_network_cni_conf_dir }}"
  encryption: "{{ kube_network_encryption if kube_network_encryption != 'none' else none }}"
  hostname-override: "{{ kube_network_node_name }}"
  kubeconfig: "{{ __kube_network_kubeconfig }}"
  load-balancer-addresses: "{{ kube_network_load_balancer_addresses | join(',') or none }}"
  load-balancer-interface: "{{ kube_network_load_balancer_interface or none }}"
  load-balancer-router-ids: "{{ kube_network_load_balancer_router_ids if kube_network_load_balancer_addresses else none }}"
  mode: "{{ kube_network_mode }}"
  mtu: "{{ kube_network_mtu or none }}"
  v: "{{ kube_network_log_verbosity }}"
  vxlan-checksum-offload: "{{ kube_network_vxlan_checksum_offload if kube_network_vxlan_checksum_offload != 'auto' else none }}"
  vxlan-port: "{{ kube_network_vxlan_port if kube_network_vxlan_port | int != 8472 else none }}"
__kube_network_unit:
  description: Kubernetes pod network
  program: "{{ kube_network_program }}"
  flags: "{{ __kube_network_flags | combine(kube_network_extra_flags) }}"
  service:
    - NoNewPrivileges=yes
    - CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_SYS_MODULE CAP_DAC_OVERRIDE
    - ProtectSystem=full
    - ReadWritePaths={{ kube_network_cni_conf_dir }} -/etc/swanctl
    - RuntimeDirectory=kube-network
    - RuntimeDirectoryPreserve=yes
    - ProtectHome=yes
    - ProtectClock=yes
    - ProtectHostname=yes
    - ProtectKernelLogs=yes
    - ProtectControlGroups=yes
    - PrivateTmp=yes
    - RestrictNamespaces=yes
    - RestrictRealtime=yes
    - RestrictSUIDSGID=yes
    - LockPersonality=yes
    - SystemCallArchitectures=native
