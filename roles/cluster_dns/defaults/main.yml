---
cluster_dns_cluster_domain: cluster.local
cluster_dns_port: 53
cluster_dns_log_verbosity: 2
cluster_dns_extra_flags: {}
cluster_dns_program: /opt/kubeforge/venv/bin/cluster-dns
cluster_dns_state: present
cluster_dns_upstream_servers: []
cluster_dns_stub_domains: []
cluster_dns_hosts: []
