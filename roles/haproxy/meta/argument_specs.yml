---
argument_specs:
  main:
    short_description: HAProxy as a TCP load balancer for the API servers, with health checks over TLS
    options:
      haproxy_packages:
        description: The packages to install.
        type: list
        elements: str
        default: [haproxy]
      haproxy_files:
        description: The directory on the admin host that has the cluster's CA certificate as pki/ca.crt.
        type: path
        required: true
      haproxy_servers:
        description: The API servers.
        type: list
        elements: dict
        required: true
        options:
          name:
            description: The name of the machine.
            type: str
            required: true
          address:
            description: The address of the machine.
            type: str
            required: true
      haproxy_server_port:
        description: The port of the API servers.
        type: int
        default: 6443
      haproxy_bind_address:
        description: The address to listen on. It may be a virtual IP that another machine currently holds.
        type: str
        default: "*"
      haproxy_bind_port:
        description: The port to listen on.
        type: int
        default: 6443
      haproxy_extra_binds:
        description: Further listeners, each with an `address` and a `port`. An empty address stands for all.
        type: list
        elements: dict
        default: []
      haproxy_check_interval:
        description: The interval of the TCP health check. After two failures, connections to that server are closed.
        type: str
        default: 500ms
      haproxy_ready_interval:
        description: The interval of the /readyz check, which decides which servers get new connections.
        type: str
        default: 1s
      haproxy_maxconn:
        description: The maximum number of concurrent connections.
        type: int
        default: 4000
