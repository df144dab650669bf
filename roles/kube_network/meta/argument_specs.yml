---
argument_specs:
  main:
    short_description: kube-network, the pod network
    options:
      kube_network_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      kube_network_packages:
        description: The packages to install.
        type: list
        elements: str
        default:
          - nftables
      kube_network_announcer_packages:
        description: The packages to install if LoadBalancer addresses are announced.
        type: list
        elements: str
        default:
          - keepalived
      kube_network_bgp:
        description: The node's AS number (asn), its BGP peers and the routes to announce. Empty without BGP.
        type: dict
        default: {}
      kube_network_bgp_packages:
        description: The packages to install if there are BGP peers.
        type: list
        elements: str
        default:
          - bird2
      kube_network_load_balancer_addresses:
        description: The address ranges of LoadBalancer Services to announce.
        type: list
        elements: str
        default: []
      kube_network_load_balancer_interface:
        description: The interface to announce them on. By default, it is the interface with the node's address.
        type: str
        default: ""
      kube_network_load_balancer_router_ids:
        description: The range of VRRP virtual router IDs. Each address uses one ID.
        type: str
        default: 100-250
      kube_network_node_name:
        description: The name of this node.
        type: str
        required: true
      kube_network_cluster_cidr:
        description: The pod CIDRs, separated by commas. An IP family has two while its CIDR changes.
        type: str
        required: true
      kube_network_mode:
        description: How traffic reaches pods on other nodes, either routes or vxlan.
        type: str
        default: routes
      kube_network_mtu:
        description: The MTU of pod interfaces, or 0 to detect it.
        type: int
        default: 0
      kube_network_vxlan_port:
        description: The UDP port of VXLAN, which must be the same on all nodes.
        type: int
        default: 8472
      kube_network_vxlan_checksum_offload:
        description: Whether VXLAN leaves checksums to the network card, one of auto, true and false.
        type: str
        default: auto
      kube_network_encryption:
        description: The encryption of traffic between nodes, one of none, wireguard and ipsec.
        type: str
        default: none
      kube_network_encryption_packages:
        description: The packages to install for each type of encryption.
        type: dict
        default:
          none: []
          wireguard: [wireguard-tools]
          ipsec: [charon-systemd, strongswan-swanctl, libstrongswan-standard-plugins]
      kube_network_cni_bin_dir:
        description: The directory of the CNI plugins.
        type: path
        default: /usr/lib/cni
      kube_network_cni_conf_dir:
        description: The CNI configuration directory.
        type: path
        default: /etc/cni/net.d
      kube_network_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      kube_network_extra_flags:
        description: Additional flags. They override the flags that the role sets.
        type: dict
        default: {}
      kube_network_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/kube-network
