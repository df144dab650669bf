---
argument_specs:
  main:
    short_description: The kubelet, which runs a node's pods
    options:
      kubelet_upstream:
        description: An upstream binary to run instead of KubeForge's. C(program) is its path, and C(omitted_flags) lists the flags that it lacks.
        type: dict
        default: {}
      kubelet_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      kubelet_node_name:
        description: The name of this node.
        type: str
        required: true
      kubelet_node_ip:
        description: The node IP. Separate dual-stack addresses with a comma.
        type: str
        required: true
      kubelet_joins:
        description: Whether to copy bootstrap-kubelet.conf for TLS bootstrapping. It is removed once the kubelet has a certificate.
        type: bool
        default: true
      kubelet_hardened:
        description: Whether to apply the RuntimeDefault seccomp profile by default and limit the PIDs of each pod.
        type: bool
        default: false
      kubelet_node_labels:
        description: The labels that the node registers with.
        type: dict
        default: {}
      kubelet_node_taints:
        description: The taints that the node registers with. Each has a key, a value and an effect.
        type: list
        elements: dict
        default: []
      kubelet_cloud_provider:
        description: Set to external if a cloud controller manager initializes nodes.
        type: str
        default: ""
      kubelet_provider_id:
        description: The provider ID, by which the cloud controller manager finds the machine.
        type: str
        default: ""
      kubelet_credential_providers:
        description: The providers of a CredentialProviderConfig, whose programs are next to the kubelet.
        type: list
        elements: dict
        default: []
      kubelet_cluster_dns:
        description: The address of the cluster DNS server for pods.
        type: str
        required: true
      kubelet_cluster_domain:
        description: The cluster domain.
        type: str
        default: cluster.local
      kubelet_resolver:
        description: The resolv.conf for pods that use the node's name servers.
        type: path
        default: /etc/resolv.conf
      kubelet_resolv_conf:
        description: The text of a resolv.conf to use instead of kubelet_resolver.
        type: str
        default: ""
      kubelet_cgroup_driver:
        description: The cgroup driver. It must match that of containerd.
        type: str
        default: systemd
      kubelet_container_runtime_endpoint:
        description: The CRI socket of the container runtime.
        type: str
        default: unix:///run/containerd/containerd.sock
      kubelet_max_pods:
        description: The maximum number of pods on this node.
        type: int
        default: 110
      kubelet_config:
        description: Additional fields of KubeletConfiguration. They override the fields that the role sets.
        type: dict
        default: {}
      kubelet_feature_gates:
        description: The feature gates.
        type: dict
        default: {}
      kubelet_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      kubelet_extra_flags:
        description: Additional flags. They override the flags that the role sets.
        type: dict
        default: {}
      kubelet_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/kubelet
