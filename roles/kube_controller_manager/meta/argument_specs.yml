---
argument_specs:
  main:
    short_description: The Kubernetes controller manager
    options:
      kube_controller_manager_upstream:
        description: An upstream binary to run instead of KubeForge's. C(program) is its path, and C(omitted_flags) lists the flags that it lacks.
        type: dict
        default: {}
      kube_controller_manager_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      kube_controller_manager_bind_address:
        description: The bind address for health checks and metrics.
        type: str
        default: 127.0.0.1
      kube_controller_manager_cluster_name:
        description: The cluster name.
        type: str
        default: kubernetes
      kube_controller_manager_cluster_cidr:
        description: The pod CIDR. Separate dual-stack CIDRs with a comma.
        type: str
        required: true
      kube_controller_manager_node_cidr_mask_size:
        description: The prefix length of each node's pod CIDR.
        type: int
        default: 24
      kube_controller_manager_node_cidr_mask_size_ipv6:
        description: The prefix length of each node's IPv6 pod CIDR in a dual-stack cluster.
        type: int
        default: 64
      kube_controller_manager_service_cluster_ip_range:
        description: The Service CIDR. Separate dual-stack CIDRs with a comma.
        type: str
        required: true
      kube_controller_manager_feature_gates:
        description: The feature gates.
        type: dict
        default: {}
      kube_controller_manager_clean_up_legacy_tokens:
        description: Whether our controller manager cleans up unused legacy service account tokens. Upstream's always does.
        type: bool
        default: true
      kube_controller_manager_gateway:
        description: The gateway mode, either nodes or load-balancer. Empty if the cluster has no gateway.
        type: str
        choices: ["", nodes, load-balancer]
        default: ""
      kube_controller_manager_is_sole:
        description: Whether this is the only control-plane machine. KubeForge's service then renews its Leases rarely.
        type: bool
        default: false
      kube_controller_manager_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      kube_controller_manager_extra_flags:
        description: Additional flags. They override the flags that the role sets.
        type: dict
        default: {}
      kube_controller_manager_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/kube-controller-manager
