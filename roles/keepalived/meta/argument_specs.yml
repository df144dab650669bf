---
argument_specs:
  main:
    short_description: keepalived, which moves the API's virtual IP to a machine whose HAProxy can serve the API
    options:
      keepalived_packages:
        description: The packages to install.
        type: list
        elements: str
        default: [keepalived, procps]
      keepalived_virtual_address:
        description: The virtual IP address.
        type: str
        required: true
      keepalived_prefix:
        description: The prefix length of the virtual IP address.
        type: int
        default: 32
      keepalived_address:
        description: The address of this machine.
        type: str
        required: true
      keepalived_machines:
        description: The addresses of all machines that may hold the virtual IP, including this one, in order of priority.
        type: list
        elements: str
        required: true
      keepalived_interface:
        description: The interface for the virtual IP. By default, it is the interface with the machine's address.
        type: str
        default: ""
      keepalived_router_id:
        description: The VRRP virtual router ID, from 1 to 255. It must be unique in the network.
        type: int
        default: 51
      keepalived_advert_interval:
        description: The number of seconds between advertisements. The virtual IP moves after three are missed.
        type: float
        default: 0.3
      keepalived_port:
        description: HAProxy's port, to which the other machines connect to check the holder of the virtual IP.
        type: int
        default: 6443
      keepalived_extra_addresses:
        description: Further virtual IPs that move with the first, each with an `address` and an `interface`, which may be empty.
        type: list
        elements: dict
        default: []
      keepalived_reloads:
        description: Whether changes are applied with a reload, which keeps the virtual IPs in place, instead of a restart.
        type: bool
        default: false
