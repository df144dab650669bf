---
# Derives the roles' variables from the kubeforge_* variables that `kubeforge` writes into the inventory. Roles do not
# refer to inventory groups or cluster settings; this file connects them.
kubeforge_own_files: "{{ kubeforge_machine_files }}/{{ inventory_hostname }}"
kubeforge_kubelet_client_ca: /etc/kubernetes/pki/ca.crt
kubeforge_api_url: "https://{{ '[' ~ kubeforge_api_host ~ ']' if ':' in kubeforge_api_host else kubeforge_api_host }}:{{ kubeforge_api_port }}"
# The wildcard address, for services that listen on all interfaces.
kubeforge_any_address: "{{ '::' if ':' in kubeforge_address ~ kubeforge_second_address | default('') else '0.0.0.0' }}"
kubeforge_flags: "{{ kubeforge_component_flags | default({}) }}"
kubeforge_is_control_plane: "{{ inventory_hostname in groups.control_plane }}"
kubeforge_has_sole_control_plane: "{{ groups.control_plane | length == 1 }}"

kubeforge_own_features: "{{ kubeforge_features | map('extract', kubeforge_feature_table) | list }}"
# kube-network starts this unit when it has an address to announce, so the playbooks do not wait for it.
kubeforge_announcer_units: "{{ ['kube-network-keepalived'] if 'metal-load-balancer' in kubeforge_features else [] }}"

kubeforge_encryption_modules:
  none: []
  wireguard: [wireguard]
  ipsec: ["{{ 'esp6' if ':' in kubeforge_address else 'esp4' }}"]
kubeforge_has_virtual_servers: >-
  {{ kubeforge_proxy_mode == 'ipvs' and 'kube-proxy' in kubeforge_features }}
kubeforge_kernel_modules: >-
  {{ (kubeforge_encryption_modules[kubeforge_network_encryption | default('none')] if inventory_hostname in groups.cluster else [])
     + (['ip_vs'] if kubeforge_has_virtual_servers else []) }}
base_modules: "{{ ['overlay', 'br_netfilter', 'nf_conntrack'] + kubeforge_kernel_modules }}"
base_needs: "{{ ['/proc/sys/net/bridge'] + kubeforge_kernel_modules | map('regex_replace', '^', '/sys/module/') }}"
# The sysctls that upstream's kubelet sets at startup.
kubeforge_kubelet_sysctls: {vm.overcommit_memory: 1, vm.panic_on_oom: 0, kernel.panic: 10, kernel.panic_on_oops: 1}
base_own_kernel_sysctls: "{{ kubeforge_kubelet_sysctls if inventory_hostname in groups.cluster else {} }}"
base_service_sysctls: "{{ kubeforge_own_features | selectattr('sysctls', 'defined') | map(attribute='sysctls') | flatten }}"
# While pod_cidr changes, pods have addresses in the old and in the new one.
kubeforge_pod_networks: "{{ kubeforge_coexisting_pod_cidrs | default(kubeforge_pod_cidr) }}"
base_firewall_rules: "{{ kubeforge_firewall_rules if kubeforge_manage_firewall else [] }}"
base_firewall_groups:
  machines: "{{ kubeforge_machine_sources }}"
  control: "{{ kubeforge_control_plane_sources }}"
  routers: "{{ kubeforge_router_sources }}"
  pods: "{{ kubeforge_pod_networks.split(',') }}"
base_firewall_pods: >-
  {{ kubeforge_pod_networks if kubeforge_manage_firewall and inventory_hostname in groups.cluster else '' }}
base_firewall_services: "{{ kubeforge_service_cidr if base_firewall_pods else '' }}"
base_firewall_exposes_pods: "{{ kubeforge_exposes_pods | default(false) }}"
base_firewall_without_metadata: "{{ kubeforge_pod_networks if kubeforge_hardened and inventory_hostname in groups.cluster else '' }}"
base_volume_packages: "{{ kubeforge_volume_packages | default([]) if inventory_hostname in groups.cluster else [] }}"
base_apt_proxy: "{{ kubeforge_apt_proxy | default({}) }}"
base_trusted_cas: "{{ kubeforge_trusted_cas | default('') }}"
base_units: "{{ kubeforge_units + kubeforge_announcer_units + ['kube-network-bird', 'kubeforge-firewall'] }}"
base_identity: "{{ kubeforge_identity | default({}) }}"

python_services_bundle: "{{ kubeforge_bundle_dir }}"
# Only the scheduler and the autoscaler import NumPy, which is half of the bundle.
python_services_omitted_packages: "{{ [] if kubeforge_is_control_plane else ['numpy'] }}"
python_services_users: "{{ kubeforge_own_features | selectattr('user', 'defined') | map(attribute='user') | list }}"

cni_release: "{{ kubeforge_software.cni_plugins | default({}) }}"
cni_plugin: "{{ kubeforge_network_plugin.name | default('kubeforge') }}"
cni_modules: "{{ kubeforge_network_plugin.modules | default([]) }}"

containerd_cni_bin_dir: /opt/cni/bin
containerd_release: "{{ {} if containerd_own_version else kubeforge_software.containerd | default({}) }}"
containerd_own_version: "{{ kubeforge_software.containerd.version if kubeforge_software.containerd.directory | default('none') == '' else '' }}"
containerd_runc_release: "{{ kubeforge_software.runc | default({}) }}"
containerd_sandbox_image: "{{ kubeforge_pause_image }}"
containerd_images: >-
  {{ dict(kubeforge_images | map(attribute='name') | zip(kubeforge_images | map(attribute='tar')
     | map('regex_replace', '^', kubeforge_bundle_dir ~ '/images/'))) | dict2items(key_name='name', value_name='tar') }}
containerd_registries: "{{ kubeforge_registries }}"
containerd_registry_logins: "{{ kubeforge_registry_logins }}"
containerd_trusted_cas: "{{ base_trusted_cas }}"
containerd_proxy_environment: "{{ kubeforge_proxy_environment | default({}) }}"
containerd_runtimes: >-
  {{ kubeforge_runtimes | default([]) + ([{'name': 'nvidia', 'path': kubeforge_machine.nvidia_runtime}]
     if kubeforge_detects_nvidia | default(false) and kubeforge_machine.nvidia_runtime | default('') else []) }}
# Preflight has checked that a Wasm runtime selects no other nodes than these. Debian's testing has no release number.
containerd_runtime_packages: >-
  {{ (kubeforge_runtime_packages | default([]) + (kubeforge_wasm_packages | default([]) if kubeforge_machine.system == 'debian'
      and kubeforge_machine.release | int(13) >= 13 and kubeforge_bundled is undefined else [])) | unique }}
containerd_systemd_cgroup: "{{ kubeforge_cgroup_driver == 'systemd' }}"
containerd_restrict_oom_score_adj: "{{ not kubeforge_machine.sys_resource }}"
containerd_apparmor_profile: "{{ 'runc' if kubeforge_machine.needs_runc_profile | default(false) else '' }}"
containerd_disable_hugetlb_controller: "{{ not kubeforge_machine.hugetlb }}"

etcd_files: "{{ kubeforge_own_files }}"
etcd_release: "{{ kubeforge_software.etcd | default({}) }}"
etcd_name: "{{ kubeforge_node_name }}"
etcd_address: "{{ kubeforge_address }}"
etcd_cluster_token: "{{ kubeforge_cluster_name }}"
etcd_members: >-
  {{ dict(groups.etcd | map('extract', hostvars, 'kubeforge_node_name') | zip(kubeforge_etcd_addresses))
     | dict2items(key_name='name', value_name='address') }}
kubeforge_etcd_restore_flags:
  - "--name={{ etcd_name }}"
  - "--initial-advertise-peer-urls=https://{{ '[' ~ etcd_address ~ ']' if ':' in etcd_address else etcd_address }}:2380"
  - "--initial-cluster-token={{ etcd_cluster_token }}"
  - "--initial-cluster={{ etcd_members | map(attribute='name') | zip(etcd_members | map(attribute='address')
    | map('regex_replace', '^(.*:.*)$', '[\\1]') | map('regex_replace', '^(.*)$', 'https://\\1:2380')) | map('join', '=') | join(',') }}"
etcd_unsupported_arch: "{{ 'arm64' if kubeforge_machine.architecture == 'aarch64' else '' }}"
etcd_hardened: "{{ kubeforge_hardened }}"
etcd_extra_flags: "{{ kubeforge_flags['etcd'] | default({}) }}"

haproxy_files: "{{ kubeforge_own_files }}"
# While the API's address changes, kubeforge_api_listeners and kubeforge_virtual_ips have the old and the new one.
kubeforge_listeners: >-
  {{ kubeforge_api_listeners | default([{'address': kubeforge_api_vip if kubeforge_is_control_plane else '', 'port': kubeforge_api_port}], true) }}
haproxy_bind_address: "{{ kubeforge_listeners[0].address or {'0.0.0.0': '*'}.get(kubeforge_any_address, '::') }}"
haproxy_bind_port: "{{ kubeforge_listeners[0].port }}"
haproxy_extra_binds: "{{ kubeforge_listeners[1:] }}"
# Each node keeps about five connections open. The limit grows in steps, so that adding a node rarely reloads HAProxy.
haproxy_maxconn: "{{ 4000 * (1 + groups.cluster | length // 250) }}"
haproxy_servers: >-
  {{ dict(groups.control_plane | map('extract', hostvars, 'kubeforge_node_name')
     | zip(groups.control_plane | map('extract', hostvars, 'kubeforge_address')))
     | dict2items(key_name='name', value_name='address') }}

kubeforge_vips: >-
  {{ kubeforge_virtual_ips
     | default([{'address': kubeforge_api_vip, 'port': kubeforge_api_port, 'interface': kubeforge_api_vip_interface | default('')}], true) }}
keepalived_virtual_address: "{{ kubeforge_vips[0].address }}"
keepalived_prefix: "{{ 128 if ':' in keepalived_virtual_address else 32 }}"
keepalived_port: "{{ kubeforge_vips[0].port }}"
keepalived_extra_addresses: "{{ kubeforge_vips[1:] }}"
keepalived_reloads: "{{ kubeforge_virtual_ips is defined }}"
keepalived_address: "{{ kubeforge_address }}"
keepalived_machines: "{{ groups.load_balancer | map('extract', hostvars, 'kubeforge_address') | list }}"
keepalived_interface: "{{ kubeforge_vips[0].interface }}"

kube_apiserver_upstream: "{{ kubeforge_upstream['kube-apiserver'] | default({}) }}"
kube_apiserver_files: "{{ kubeforge_own_files }}"
kube_apiserver_advertise_address: "{{ kubeforge_address }}"
# If HAProxy runs on the same machine, it binds the virtual IP, so the API server must not bind the wildcard address.
kube_apiserver_bind_address: >-
  {{ kubeforge_address if kubeforge_api_server_binds_own_address | default(inventory_hostname in groups.load_balancer) else kubeforge_any_address }}
kube_apiserver_datastore: "{{ 'sqlite:///var/lib/kube-apiserver/state.db' if kubeforge_datastore == 'sqlite' else '' }}"
kube_apiserver_etcd_servers: "{{ kubeforge_etcd_endpoints }}"
# The list of etcd endpoints starts with this machine's own member.
kubeforge_etcd_addresses: "{{ groups.etcd | map('extract', hostvars, 'kubeforge_address') | list }}"
kubeforge_etcd_endpoints: >-
  {{ (([kubeforge_address] if kubeforge_address in kubeforge_etcd_addresses else []) + kubeforge_etcd_addresses)
     | unique | map('regex_replace', '^(.*:.*)$', '[\1]') | map('regex_replace', '^(.*)$', 'https://\1:2379') | list }}
# HAProxy checks /readyz every second, and must notice the shutdown before the port closes.
kube_apiserver_shutdown_delay: "{{ '2s' if groups.control_plane | length > 1 else '0s' }}"
kube_apiserver_service_cluster_ip_range: "{{ kubeforge_service_cidr }}"
kube_apiserver_service_node_port_range: "{{ kubeforge_node_port_range }}"
kube_apiserver_service_account_issuer: "https://kubernetes.default.svc.{{ kubeforge_cluster_domain }}"
kube_apiserver_feature_gates: "{{ kubeforge_feature_gates }}"
kube_apiserver_is_sole: "{{ kubeforge_has_sole_control_plane }}"
kube_apiserver_log_verbosity: "{{ kubeforge_log_verbosity }}"
kube_apiserver_extra_flags: "{{ kubeforge_flags['kube-apiserver'] | default({}) }}"
kube_apiserver_encryption_at_rest: "{{ kubeforge_encryption_at_rest }}"
kube_apiserver_shared_host: "{{ kubeforge_shared_host | default(false) }}"
kube_apiserver_extra_files: "{{ kubeforge_adopted_files | default([]) }}"
kube_apiserver_deny_external_ips: "{{ kubeforge_deny_external_ips | default(true) }}"
kube_apiserver_tracing: "{{ kubeforge_tracing | default({}) }}"
kube_apiserver_hardened: "{{ kubeforge_hardened }}"
kube_apiserver_extends_tokens: "{{ not kubeforge_strict_token_expiry | default(false) }}"
kube_apiserver_verify_kubelets: "{{ kubeforge_verify_kubelets }}"

kube_scheduler_upstream: "{{ kubeforge_upstream['kube-scheduler'] | default({}) }}"
kube_scheduler_files: "{{ kubeforge_own_files }}"
kube_scheduler_feature_gates: "{{ kubeforge_feature_gates }}"
kube_scheduler_is_sole: "{{ kubeforge_has_sole_control_plane }}"
kube_scheduler_log_verbosity: "{{ kubeforge_log_verbosity }}"
kube_scheduler_extra_flags: "{{ kubeforge_flags['kube-scheduler'] | default({}) }}"
kube_scheduler_plugins: "{{ kubeforge_scheduler_plugins | default('') }}"
kube_scheduler_config: "{{ kubeforge_scheduler_config | default({}) }}"

kube_controller_manager_upstream: "{{ kubeforge_upstream['kube-controller-manager'] | default({}) }}"
kube_controller_manager_files: "{{ kubeforge_own_files }}"
kube_controller_manager_cluster_name: "{{ kubeforge_cluster_name }}"
kube_controller_manager_cluster_cidr: "{{ kubeforge_pod_cidr }}"
kube_controller_manager_node_cidr_mask_size: "{{ kubeforge_node_cidr_mask_size }}"
kube_controller_manager_node_cidr_mask_size_ipv6: "{{ kubeforge_node_cidr_mask_size_ipv6 | default(64) }}"
kube_controller_manager_service_cluster_ip_range: "{{ kubeforge_service_cidr }}"
kube_controller_manager_feature_gates: "{{ kubeforge_feature_gates }}"
kube_controller_manager_is_sole: "{{ kubeforge_has_sole_control_plane }}"
kube_controller_manager_log_verbosity: "{{ kubeforge_log_verbosity }}"
kube_controller_manager_clean_up_legacy_tokens: "{{ kubeforge_clean_up_legacy_tokens | default(true) }}"
kube_controller_manager_gateway: "{{ kubeforge_gateway.mode | default('') }}"
kube_controller_manager_extra_flags: "{{ kubeforge_flags['kube-controller-manager'] | default({}) }}"

cloud_controller_manager_files: "{{ kubeforge_own_files }}"
cloud_controller_manager_cloud_provider: "{{ kubeforge_cloud_provider | default('') }}"
cloud_controller_manager_cloud_config: "{{ kubeforge_cloud_config | default('') }}"
cloud_controller_manager_cluster_name: "{{ kubeforge_cluster_name }}"
cloud_controller_manager_cluster_cidr: "{{ kubeforge_pod_cidr }}"
cloud_controller_manager_configure_cloud_routes: "{{ kubeforge_network_mode == 'routes' }}"
cloud_controller_manager_is_sole: "{{ kubeforge_has_sole_control_plane }}"
cloud_controller_manager_log_verbosity: "{{ kubeforge_log_verbosity }}"
cloud_controller_manager_extra_flags: "{{ kubeforge_flags['cloud-controller-manager'] | default({}) }}"

cluster_dns_files: "{{ kubeforge_own_files }}"
cluster_dns_upstream_servers: "{{ kubeforge_dns_upstream_servers | default([]) }}"
cluster_dns_stub_domains: "{{ kubeforge_dns_stub_domains | default([]) }}"
cluster_dns_hosts: "{{ kubeforge_dns_hosts | default([]) }}"
cluster_dns_node_name: "{{ kubeforge_node_name }}"
cluster_dns_address: "{{ kubeforge_address }}"
cluster_dns_port: "{{ kubeforge_dns_port | default(53) }}"
cluster_dns_cluster_domain: "{{ kubeforge_cluster_domain }}"
cluster_dns_service_address: "{{ kubeforge_dns_address }}"
cluster_dns_cluster_cidr: "{{ kubeforge_pod_networks }}"
cluster_dns_log_verbosity: "{{ kubeforge_log_verbosity }}"
cluster_dns_extra_flags: "{{ kubeforge_flags['cluster-dns'] | default({}) }}"

metrics_server_files: "{{ kubeforge_own_files }}"
metrics_server_node_name: "{{ kubeforge_node_name }}"
metrics_server_bind_address: "{{ kubeforge_any_address }}"
metrics_server_address: "{{ kubeforge_address }}"
metrics_server_log_verbosity: "{{ kubeforge_log_verbosity }}"
metrics_server_extra_flags: "{{ kubeforge_flags['metrics-server'] | default({}) }}"

cluster_backup_cluster_name: "{{ kubeforge_cluster_name }}"
cluster_backup_node_name: "{{ kubeforge_node_name }}"
cluster_backup_calendar: "{{ kubeforge_backup.calendar }}"
cluster_backup_keep: "{{ kubeforge_backup.keep }}"
cluster_backup_target: "{{ kubeforge_backup.target }}"
cluster_backup_store: "{{ kubeforge_backup.store }}"
cluster_backup_sealed_keys: "{{ kubeforge_backup.sealed_keys }}"
cluster_backup_datastore: "{{ kube_apiserver_datastore }}"
cluster_backup_etcd_servers: "{{ kubeforge_etcd_endpoints }}"
cluster_backup_encryption_config: "{{ kube_apiserver_extra_flags['encryption-provider-config'] | default('') }}"
cluster_backup_service_cidr: "{{ kube_apiserver_service_cluster_ip_range }}"
cluster_backup_log_verbosity: "{{ kubeforge_log_verbosity }}"

notifier_webhook: "{{ kubeforge_notifier }}"
notifier_cluster_name: "{{ kubeforge_cluster_name }}"
notifier_node_name: "{{ kubeforge_node_name }}"

volume_backup_calendar: "{{ kubeforge_backup.calendar }}"
volume_backup_servers: "{{ kubeforge_volume_backup.servers.values() | list }}"
volume_backup_path: "{{ kubeforge_node_storage_path }}"
volume_backup_restic_release: "{{ kubeforge_software.restic }}"
volume_backup_log_verbosity: "{{ kubeforge_log_verbosity }}"

volume_store_address: "{{ kubeforge_volume_backup.servers[kubeforge_node_name] }}"
volume_store_schedule: "{{ kubeforge_volume_backup.schedule }}"
volume_store_target: "{{ kubeforge_backup.target }}"
volume_store_store: "{{ kubeforge_backup.store }}"
volume_store_keep: "{{ kubeforge_backup.keep }}"
volume_store_proof_days: "{{ kubeforge_volume_backup.proof_days }}"
volume_store_keys: "{{ kubeforge_volume_backup.keys_file }}"
volume_store_sealed_key: "{{ kubeforge_volume_backup.sealed_key }}"
volume_store_restic: "{{ volume_backup_restic_release.directory }}/restic"
volume_store_log_verbosity: "{{ kubeforge_log_verbosity }}"

kubelet_cloud_provider: "{{ 'external' if kubeforge_cloud_provider | default('') not in ['', 'metal'] else '' }}"
kubelet_provider_id: "{{ kubeforge_provider_id | default('') }}"
kubelet_upstream: "{{ kubeforge_upstream['kubelet'] | default({}) }}"
kubelet_files: "{{ kubeforge_own_files }}"
kubelet_hardened: "{{ kubeforge_hardened }}"
kubelet_joins: "{{ (kubeforge_own_files ~ '/bootstrap-kubelet.conf') is file }}"
kubelet_node_name: "{{ kubeforge_node_name }}"
kubelet_node_ip: "{{ kubeforge_address }}{{ ',' ~ kubeforge_second_address if kubeforge_second_address is defined else '' }}"
kubelet_node_labels: "{{ kubeforge_node_labels | default({}) }}"
kubelet_node_taints: "{{ kubeforge_node_taints | default([]) }}"
kubelet_cluster_dns: "{{ kubeforge_pod_name_server | default(kubeforge_dns_address) }}"
kubelet_cluster_domain: "{{ kubeforge_cluster_domain }}"
kubelet_resolver: "{{ kubeforge_machine.resolver }}"
kubelet_resolv_conf: "{{ kubeforge_pod_resolv_conf | default('') }}"
kubelet_cgroup_driver: "{{ kubeforge_cgroup_driver }}"
kubelet_container_runtime_endpoint: "{{ kubeforge_cri_endpoint | default('unix:///run/containerd/containerd.sock') }}"
kubelet_feature_gates: "{{ kubeforge_feature_gates }}"
kubelet_log_verbosity: "{{ kubeforge_log_verbosity }}"
# The memory in MiB that pods cannot get. kubeforge/inventory/reserved_memory.py predicts it for plans and for autoscaling.
kubeforge_reserved_memory: >-
  {{ [[kubeforge_machine.memory // 2**23, 1024] | max, 4096, kubeforge_machine.memory // 2**21] | min if kubeforge_is_control_plane
     else [[kubeforge_machine.memory // 2**24, 512] | max, 2048, kubeforge_machine.memory // 2**22] | min }}
kubelet_config: >-
  {{ ({'address': '::'} if kubeforge_any_address == '::' else {})
     | combine({'kubeReserved': {'memory': kubeforge_reserved_memory ~ 'Mi'}} if kubeforge_reserves_memory | default(false) else {},
       {'tracing': kubeforge_tracing} if kubeforge_tracing is defined else {},
       kubeforge_kubelet_config | default({}), recursive=true) }}
# The flag kube-reserved replaces the whole field, so it gets the default for memory too.
kubeforge_reserving_flag: "{{ (kubeforge_flags['kubelet'] | default({})).get('kube-reserved', '') }}"
kubelet_extra_flags: >-
  {{ kubeforge_flags['kubelet'] | default({}) | combine(kubeforge_kubelet_flags | default({}),
       {'kube-reserved': kubeforge_reserving_flag ~ ',memory=' ~ kubeforge_reserved_memory ~ 'Mi'}
       if kubeforge_reserving_flag and kubeforge_reserves_memory | default(false) else {}) }}

kube_proxy_upstream: "{{ kubeforge_upstream['kube-proxy'] | default({}) }}"
kube_proxy_files: "{{ kubeforge_own_files }}"
kube_proxy_node_name: "{{ kubeforge_node_name }}"
kube_proxy_address: "{{ kubeforge_any_address }}"
kube_proxy_config: "{{ kubeforge_proxy_config | default({}) }}"
kube_proxy_mode: "{{ kubeforge_proxy_mode }}"
kube_proxy_cluster_cidr: "{{ kubeforge_pod_cidr }}"
kube_proxy_set_conntrack: "{{ not kubeforge_machine.container }}"
kube_proxy_feature_gates: "{{ kubeforge_feature_gates }}"
kube_proxy_log_verbosity: "{{ kubeforge_log_verbosity }}"
kube_proxy_extra_flags: "{{ kubeforge_flags['kube-proxy'] | default({}) }}"

renewal_files: "{{ kubeforge_own_files }}"
renewal_before: "{{ kubeforge_renew_before }}"
renewal_lifetime: "{{ kubeforge_leaf_lifetime | default(0) }}"
renewal_revoked_until: "{{ kubeforge_revoked_until | default(0) }}"
renewal_kubelet_certificates: "{{ kubeforge_kubelet_certificates | default('/var/lib/kubelet/pki') }}"
# The cluster CA's key is not listed, because the controller manager's role already installs it.
renewal_keys: >-
  {{ (['pki/front-proxy-ca.key'] + ([] if kubeforge_datastore == 'sqlite' else ['pki/etcd/ca.key'])) if kubeforge_is_control_plane else [] }}

node_storage_files: "{{ kubeforge_own_files }}"
node_storage_node_name: "{{ kubeforge_node_name }}"
node_storage_path: "{{ kubeforge_node_storage_path }}"
node_storage_overcommit: "{{ kubeforge_node_storage_overcommit }}"
node_storage_log_verbosity: "{{ kubeforge_log_verbosity }}"
node_storage_extra_flags: "{{ kubeforge_flags['node-storage'] | default({}) }}"

gateway_files: "{{ kubeforge_own_files }}"
gateway_http_port: "{{ kubeforge_gateway.http_port | default(80) }}"
gateway_https_port: "{{ kubeforge_gateway.https_port | default(443) }}"
gateway_previous_ports: "{{ kubeforge_gateway.previous_ports | default([]) }}"
gateway_timeout: "{{ kubeforge_gateway.timeout | default(60) }}"
gateway_max_connections: "{{ kubeforge_gateway.max_connections | default(8000) }}"
gateway_max_header_kib: "{{ kubeforge_gateway.max_header_kib | default(32) }}"
gateway_name_servers: ["{{ kubelet_cluster_dns }}"]
gateway_trusted_proxies: "{{ kubeforge_gateway.trusted_proxies | default([]) }}"
gateway_proxy_protocol_sources: "{{ kubeforge_gateway.proxy_protocol_sources | default([]) }}"
gateway_access_log: "{{ kubeforge_gateway.access_log | default(true) }}"
gateway_log_verbosity: "{{ kubeforge_log_verbosity }}"
gateway_extra_flags: "{{ kubeforge_flags['gateway'] | default({}) }}"

kubeforge_is_monitored: "{{ metrics_relay_components | length > 0 }}"
kubeforge_metrics_address: "{{ kubeforge_any_address if kubeforge_is_monitored else '127.0.0.1' }}"
kube_scheduler_bind_address: "{{ kubeforge_metrics_address }}"
kube_controller_manager_bind_address: "{{ kubeforge_metrics_address }}"
cloud_controller_manager_bind_address: "{{ kubeforge_metrics_address }}"
metrics_relay_bind_address: "{{ kubeforge_metrics_address }}"
metrics_relay_files: "{{ kubeforge_own_files }}"
metrics_relay_components: "{{ kubeforge_relayed_metrics | default([]) }}"
metrics_relay_log_verbosity: "{{ kubeforge_log_verbosity }}"
metrics_relay_extra_flags: "{{ kubeforge_flags['metrics-relay'] | default({}) }}"

log_shipper_files: "{{ kubeforge_own_files }}"
log_shipper_node_name: "{{ kubeforge_node_name }}"
log_shipper_store: "{{ kubeforge_logs.store | default({}) }}"
log_shipper_audit_dir: "{{ '/var/log/kube-apiserver' if kubeforge_logs.audit | default(false) and kubeforge_is_control_plane else '' }}"
log_shipper_units: >-
  {{ (kubeforge_units | reject('equalto', 'log-shipper') | list) + ['kubeforge-renewal', 'cluster-backup']
     if kubeforge_logs.journal | default(false) else [] }}
log_shipper_keep_bytes: "{{ kubeforge_logs.disk | default(0) }}"
log_shipper_log_verbosity: "{{ kubeforge_log_verbosity }}"
log_shipper_extra_flags: "{{ kubeforge_flags['log-shipper'] | default({}) }}"

kube_network_files: "{{ kubeforge_own_files }}"
kube_network_cni_bin_dir: /opt/cni/bin
kube_network_node_name: "{{ kubeforge_node_name }}"
kube_network_cluster_cidr: "{{ kubeforge_pod_networks }}"
kube_network_bgp: "{{ kubeforge_bgp | default({}) }}"
kube_network_load_balancer_addresses: "{{ kubeforge_load_balancer_addresses | default([]) }}"
kube_network_load_balancer_interface: "{{ kubeforge_load_balancer_interface | default('') }}"
kube_network_load_balancer_router_ids: "{{ kubeforge_load_balancer_router_ids | default('100-250') }}"
kube_network_mode: "{{ 'none' if kubeforge_network_plugin is defined else kubeforge_network_mode }}"
kube_network_encryption: "{{ kubeforge_network_encryption | default('none') }}"
kube_network_mtu: "{{ kubeforge_network_mtu | default(0) }}"
kube_network_vxlan_port: "{{ kubeforge_vxlan_port | default(8472) }}"
kube_network_vxlan_checksum_offload: "{{ kubeforge_vxlan_checksum_offload | default('auto') }}"
kube_network_log_verbosity: "{{ kubeforge_log_verbosity }}"
kube_network_extra_flags: "{{ kubeforge_flags['kube-network'] | default({}) }}"
