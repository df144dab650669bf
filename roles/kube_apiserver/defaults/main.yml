---
kube_apiserver_bind_address: 0.0.0.0
kube_apiserver_secure_port: 6443
kube_apiserver_datastore: ''
kube_apiserver_etcd_servers: []
kube_apiserver_service_node_port_range: 30000-32767
kube_apiserver_feature_gates: {}
kube_apiserver_log_verbosity: 2
kube_apiserver_extra_flags: {}
kube_apiserver_encryption_at_rest: false
kube_apiserver_shutdown_delay: 0s
kube_apiserver_verify_kubelets: false
kube_apiserver_shared_host: false
kube_apiserver_deny_external_ips: false
kube_apiserver_hardened: false
kube_apiserver_program: /opt/kubeforge/venv/bin/kube-apiserver
kube_apiserver_upstream: {}
kube_apiserver_extra_files: []
