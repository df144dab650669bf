---
base_packages: [ca-certificates, iproute2, kmod, procps]
base_volume_packages: []
base_modules: [overlay, br_netfilter]
base_sysctls:
  net.ipv4.ip_forward: 1
  net.bridge.bridge-nf-call-iptables: 1
  net.bridge.bridge-nf-call-ip6tables: 1
base_service_sysctls: []
base_own_kernel_sysctls: {}
base_sysctl_minimums:
  fs.inotify.max_user_instances: 1024
  fs.inotify.max_user_watches: 262144
base_firewall_rules: []
base_firewall_groups: {}
base_firewall_sources: []
base_firewall_pods: ""
base_firewall_services: ""
base_firewall_exposes_pods: false
base_firewall_port: 0
base_firewall_gateway_ports: []
base_firewall_without_metadata: ""
base_identity: {}
base_units: []
base_needs: [/proc/sys/net/bridge]
base_systems:
  debian: ["12", "13"]
  ubuntu: ["22.04", "24.04", "26.04"]
base_allow_untested_os: false
base_apt_proxy: {}
base_trusted_cas: ""
