---
__cloud_controller_manager_pki: /etc/kubernetes/pki
__cloud_controller_manager_kubeconfig: /etc/kubernetes/cloud-controller-manager.conf
__cloud_controller_manager_config: /etc/kubernetes/cloud.conf
__cloud_controller_manager_flags:
  allocate-node-cidrs: true
  authentication-kubeconfig: "{{ __cloud_controller_manager_kubeconfig }}"
  authorization-kubeconfig: "{{ __cloud_controller_manager_kubeconfig }}"
  bind-address: "{{ cloud_controller_manager_bind_address }}"
  client-ca-file: "{{ __cloud_controller_manager_pki }}/ca.crt"
  cloud-config: "{{ __cloud_controller_manager_config if cloud_controller_manager_cloud_config else none }}"
  cloud-provider: "{{ cloud_controller_manager_cloud_provider }}"
  cluster-cidr: "{{ cloud_controller_manager_cluster_cidr }}"
  cluster-name: "{{ cloud_controller_manager_cluster_name }}"
  configure-cloud-routes: "{{ cloud_controller_manager_configure_cloud_routes }}"
  kubeconfig: "{{ __cloud_controller_manager_kubeconfig }}"
  leader-elect: true
  requestheader-client-ca-file: "{{ __cloud_controller_manager_pki }}/front-proxy-ca.crt"
  v: "{{ cloud_controller_manager_log_verbosity }}"
__cloud_controller_manager_unit:
  is_sole: "{{ cloud_controller_manager_is_sole }}"
  description: Kubernetes cloud controller manager
  calls_outside: true
  program: "{{ cloud_controller_manager_program }}"
  flags: "{{ __cloud_controller_manager_flags | combine(cloud_controller_manager_extra_flags) }}"
  user: cloud-controller-manager
  after: [kube-apiserver.service]
