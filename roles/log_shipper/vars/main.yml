---
__log_shipper_store: /etc/kubernetes/log-shipper.json
__log_shipper_kubeconfig: /etc/kubernetes/log-shipper.conf
# Other software may have /var/log/log-shipper.
__log_shipper_folder: /var/log/{{ 'kubeforge-' if 'log-shipper' in kubeforge_machine.moved_directories | default([]) else '' }}log-shipper
__log_shipper_asks_api: "{{ log_shipper_store.pod_labels | default([]) | length > 0 }}"
__log_shipper_flags:
  audit-dir: "{{ log_shipper_audit_dir or none }}"
  folder: "{{ __log_shipper_folder }}"
  hostname-override: "{{ log_shipper_node_name }}"
  keep-bytes: "{{ log_shipper_keep_bytes }}"
  kubeconfig: "{{ __log_shipper_kubeconfig if __log_shipper_asks_api else none }}"
  store-config: "{{ __log_shipper_store }}"
  units: "{{ log_shipper_units | join(',') or none }}"
  v: "{{ log_shipper_log_verbosity }}"
__log_shipper_unit:
  description: Kubernetes log shipper
  calls_outside: true
  program: "{{ log_shipper_program }}"
  folder: "{{ __log_shipper_folder }}"
  flags: "{{ __log_shipper_flags | combine(log_shipper_extra_flags) }}"
  # It runs as root because root owns the logs, but has only the capabilities to read and hard-link them. The hard links
  # must be on the same mount as the logs.
  service:
    - UMask=0077
    - NoNewPrivileges=yes
    - CapabilityBoundingSet=CAP_DAC_READ_SEARCH CAP_FOWNER
    - ProtectSystem=strict
    - ReadWritePaths=/var/log
    - ProtectHome=yes
    - ProtectClock=yes
    - ProtectHostname=yes
    - ProtectKernelLogs=yes
    - ProtectKernelModules=yes
    - ProtectKernelTunables=yes
    - ProtectControlGroups=yes
    - PrivateDevices=yes
    - PrivateTmp=yes
    - RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
    - RestrictNamespaces=yes
    - RestrictRealtime=yes
    - RestrictSUIDSGID=yes
    - LockPersonality=yes
    - SystemCallArchitectures=native
    - SystemCallFilter=@system-service
    - SystemCallErrorNumber=EPERM
