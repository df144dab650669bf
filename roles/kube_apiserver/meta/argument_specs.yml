---
argument_specs:
  main:
    short_description: The Kubernetes API server
    options:
      kube_apiserver_extra_files:
        description: Additional files below kube_apiserver_files that only the API server may read.
        type: list
        elements: str
        default: []
      kube_apiserver_upstream:
        description: An upstream binary to run instead of KubeForge's. C(program) is its path, and C(omitted_flags) lists the flags that it lacks.
        type: dict
        default: {}
      kube_apiserver_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      kube_apiserver_advertise_address:
        description: The address that this API server advertises.
        type: str
        required: true
      kube_apiserver_bind_address:
        description: The address to listen on.
        type: str
        default: 0.0.0.0
      kube_apiserver_secure_port:
        description: The port to listen on.
        type: int
        default: 6443
      kube_apiserver_datastore:
        description: A datastore to use instead of etcd, such as sqlite:///var/lib/kube-apiserver/state.db.
        type: str
        default: ''
      kube_apiserver_etcd_servers:
        description: The etcd endpoints, with the local member first.
        type: list
        elements: str
        default: []
      kube_apiserver_service_cluster_ip_range:
        description: The Service CIDR.
        type: str
        required: true
      kube_apiserver_service_node_port_range:
        description: The NodePort range.
        type: str
        default: 30000-32767
      kube_apiserver_service_account_issuer:
        description: The issuer of service account tokens.
        type: str
        required: true
      kube_apiserver_feature_gates:
        description: The feature gates.
        type: dict
        default: {}
      kube_apiserver_is_sole:
        description: Whether this is the only control-plane machine. KubeForge's service then renews its Leases rarely.
        type: bool
        default: false
      kube_apiserver_log_verbosity:
        description: The log verbosity, from 0 to 10.
        type: int
        default: 2
      kube_apiserver_extra_flags:
        description: Additional flags. They override the flags that the role sets.
        type: dict
        default: {}
      kube_apiserver_encryption_at_rest:
        description: Whether to encrypt objects at rest as configured in pki/encryption.yaml.
        type: bool
        default: false
      kube_apiserver_shutdown_delay:
        description: How long the server keeps serving after SIGTERM, so that load balancers notice that it is not ready.
        type: str
        default: 0s
      kube_apiserver_verify_kubelets:
        description: Whether to verify kubelet serving certificates against the cluster CA.
        type: bool
        default: false
      kube_apiserver_shared_host:
        description: Whether other machines share this one's CPUs. The API server then defaults to one worker process.
        type: bool
        default: false
      kube_apiserver_deny_external_ips:
        description: Whether to add DenyServiceExternalIPs to the admission plugins, also to those of the extra flags.
        type: bool
        default: true
      kube_apiserver_tracing:
        description: The fields of a TracingConfiguration, endpoint and samplingRatePerMillion. Tracing is off without them.
        type: dict
        default: {}
      kube_apiserver_hardened:
        description: Whether to write an audit log, accept only GCM cipher suites and disable profiling.
        type: bool
        default: false
      kube_apiserver_extends_tokens:
        description: Whether the service account tokens of pods stay valid for up to a year, for clients that read them only once.
        type: bool
        default: true
      kube_apiserver_program:
        description: The path of the executable.
        type: path
        default: /opt/kubeforge/venv/bin/kube-apiserver
