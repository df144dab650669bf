---
__metrics_relay_kubeconfig: /etc/kubernetes/metrics-relay.conf
__metrics_relay_flags:
  bind-address: "{{ metrics_relay_bind_address }}"
  components: "{{ metrics_relay_components }}"
  kubeconfig: "{{ __metrics_relay_kubeconfig }}"
  v: "{{ metrics_relay_log_verbosity }}"
__metrics_relay_unit:
  description: Authenticated metrics of this Kubernetes node
  program: "{{ metrics_relay_program }}"
  flags: "{{ __metrics_relay_flags | combine(metrics_relay_extra_flags) }}"
  user: metrics-relay
