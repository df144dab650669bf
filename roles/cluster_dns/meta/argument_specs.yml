---
argument_specs:
  main:
    short_description: Cluster DNS, served on a node's address
    options:
      cluster_dns_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      cluster_dns_node_name:
        description: The name of this node.
        type: str
        required: true
      cluster_dns_address:
        description: The address to listen on.
        type: str
        required: true
      cluster_dns_port:
        description: The port to listen on, for UDP and TCP.
        type: int
        default: 53
      cluster_dns_cluster_domain:
        description: The cluster domain.
        type: str
        default: cluster.local
      cluster_dns_service_address:
        description: The cluster IP of the kube-dns Service.
        type: str
        required: true
      cluster_dns_cluster_cidr:
        description: The pod CIDR, from which queries are accepted.
        type: str
        required: true
      cluster_dns_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      cluster_dns_extra_flags:
        description: Additional flags. They override the flags that the role sets.
        type: dict
        default: {}
      cluster_dns_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/cluster-dns
      cluster_dns_state:
        description: With C(absent), the service is stopped and its credentials are removed.
        type: str
        choices: [present, absent]
        default: present
      cluster_dns_upstream_servers:
        description: The name servers to use instead of those in /etc/resolv.conf.
        type: list
        elements: str
        default: []
      cluster_dns_stub_domains:
        description: Pairs of the form C(domain=server).
        type: list
        elements: str
        default: []
      cluster_dns_hosts:
        description: Pairs of the form C(name=address).
        type: list
        elements: str
        default: []
