---
__keepalived_interface: "{{ keepalived_interface or (__keepalived_links.stdout | from_json | map(attribute='ifname') | first) }}"
__keepalived_priority: "{{ 200 - 10 * keepalived_machines.index(keepalived_address) }}"
