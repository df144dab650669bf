---
keepalived_packages: [keepalived, procps]
keepalived_interface: ""
keepalived_router_id: 51
keepalived_prefix: 32
keepalived_advert_interval: 0.3
keepalived_port: 6443
keepalived_extra_addresses: []
keepalived_reloads: false
