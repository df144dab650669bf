---
argument_specs:
  main:
    short_description: Kernel settings, firewall rules and packages that every machine needs
    options:
      base_apt_proxy:
        description: apt's proxy options, such as C(Acquire::http::Proxy), with their values.
        type: dict
        default: {}
      base_trusted_cas:
        description: CA certificates (PEM) that apt and KubeForge's services trust besides the system's.
        type: str
        default: ""
      base_packages:
        description: The packages to install on every machine.
        type: list
        elements: str
        default: [ca-certificates, iproute2, kmod, procps]
      base_volume_packages:
        description: The packages that mount network volumes, such as NFS and iSCSI.
        type: list
        elements: str
        default: []
      base_modules:
        description: The kernel modules to load now and at boot.
        type: list
        elements: str
        default: [overlay, br_netfilter]
      base_sysctls:
        description: The sysctls to set now and at boot.
        type: dict
        default:
          net.ipv4.ip_forward: 1
          net.bridge.bridge-nf-call-iptables: 1
          net.bridge.bridge-nf-call-ip6tables: 1
      base_service_sysctls:
        type: list
        elements: str
        default: []
        description: The sysctls that the machine's services turn on, and that are turned off again when they are removed.
      base_own_kernel_sysctls:
        type: dict
        default: {}
        description: The sysctls to set unless the machine is a container.
      base_sysctl_minimums:
        description: The sysctls to raise to a minimum. Higher values are kept.
        type: dict
        default:
          fs.inotify.max_user_instances: 1024
          fs.inotify.max_user_watches: 262144
      base_firewall_rules:
        description: >-
          The incoming traffic to allow after the host firewall's own rules. Each item has C(protocol), and optionally C(ports) such as
          2379-2380, C(sources) with names of O(base_firewall_groups), a C(destination) CIDR, and C(public) to allow all sources.
        type: list
        elements: dict
        default: []
      base_firewall_groups:
        description: Lists of addresses and CIDRs by a short name.
        type: dict
        default: {}
      base_firewall_sources:
        description: The addresses and CIDRs that may reach all ports, unless the host firewall's own rules deny it.
        type: list
        elements: str
        default: []
      base_firewall_pods:
        description: >-
          The pod CIDR whose traffic this machine forwards. Only pods and the group C(machines) of O(base_firewall_groups) may
          connect to its addresses directly. Separate dual-stack CIDRs with a comma.
        type: str
        default: ""
      base_firewall_services:
        description: The Service CIDR, which is not forwarded for other clients. Separate dual-stack CIDRs with a comma.
        type: str
        default: ""
      base_firewall_exposes_pods:
        description: Whether to forward connections from all sources to O(base_firewall_pods).
        type: bool
        default: false
      base_firewall_port:
        description: The API port to open to all sources, or 0 for none.
        type: int
        default: 0
      base_firewall_gateway_ports:
        description: The gateway ports and port ranges, such as 30000-32767, to open to all sources.
        type: list
        elements: str
        default: []
      base_firewall_without_metadata:
        description: The pod CIDR to block from the cloud metadata service. Separate dual-stack CIDRs with a comma.
        type: str
        default: ""
      base_identity:
        description: The content of /etc/kubeforge/machine.json, which records the cluster that owns this machine.
        type: dict
        default: {}
      base_units:
        description: The services that needrestart must not restart.
        type: list
        elements: str
        default: []
      base_needs:
        description: The paths that must exist after the kernel modules are loaded.
        type: list
        elements: path
        default: [/proc/sys/net/bridge]
      base_allow_untested_os:
        description: Whether to accept a system that is not in base_systems. It must have apt.
        type: bool
        default: false
      base_systems:
        description: The supported VERSION_ID values for each ID in /etc/os-release.
        type: dict
        default:
          debian: ["12", "13"]
          ubuntu: ["22.04", "24.04", "26.04"]
