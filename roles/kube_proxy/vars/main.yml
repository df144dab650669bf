---
__kube_proxy_kubeconfig: /etc/kubernetes/kube-proxy.conf
__kube_proxy_mode_packages: {nftables: [], iptables: [iptables], ipvs: [ipvsadm]}
__kube_proxy_flags:
  config: /etc/kubernetes/kube-proxy.yaml
  hostname-override: "{{ kube_proxy_node_name }}"
  v: "{{ kube_proxy_log_verbosity }}"
__kube_proxy_config:
  apiVersion: kubeproxy.config.k8s.io/v1alpha1
  kind: KubeProxyConfiguration
  bindAddress: "{{ kube_proxy_address }}"
  clientConnection: {kubeconfig: "{{ __kube_proxy_kubeconfig }}"}
  clusterCIDR: "{{ kube_proxy_cluster_cidr }}"
  conntrack: "{{ {} if kube_proxy_set_conntrack else {'maxPerCore': 0} }}"
  featureGates: "{{ kube_proxy_feature_gates }}"
  healthzBindAddress: "{{ '[::]' if kube_proxy_address == '::' else kube_proxy_address }}:10256"
  # In IPVS mode every node has all Service addresses, but only the node that announces one may answer ARP requests for it.
  ipvs: {strictARP: true}
  metricsBindAddress: 127.0.0.1:10249
  mode: "{{ kube_proxy_mode }}"
__kube_proxy_unit:
  description: Kubernetes network proxy
  program: "{{ kube_proxy_upstream.program | default(kube_proxy_program) }}"
  omitted_flags: "{{ kube_proxy_upstream.omitted_flags | default([]) }}"
  # Upstream's binary does not notify systemd.
  type: "{{ 'exec' if kube_proxy_upstream else 'notify' }}"
  flags: "{{ __kube_proxy_flags | combine(kube_proxy_extra_flags) }}"
  service:
    - NoNewPrivileges=yes
    # It listens on the health check node ports of Services, and the range of node ports can start below 1024.
    - CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_SYS_RESOURCE CAP_DAC_OVERRIDE CAP_NET_BIND_SERVICE
    - ProtectSystem=full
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
