---
__keepalived_interface: "{{ keepalived_interface or __keepalived_link.name }}"
__keepalived_priority: "{{ 200 - 10 * keepalived_machines.index(keepalived_address) }}"
