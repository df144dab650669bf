---
haproxy_packages: [haproxy]
haproxy_server_port: 6443
haproxy_bind_address: "*"
haproxy_bind_port: 6443
haproxy_extra_binds: []
haproxy_check_interval: 500ms
haproxy_ready_interval: 1s
haproxy_maxconn: 4000
