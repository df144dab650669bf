---
metrics_relay_state: present
metrics_relay_bind_address: 0.0.0.0
metrics_relay_components: []
metrics_relay_log_verbosity: 2
metrics_relay_extra_flags: {}
metrics_relay_program: /opt/kubeforge/venv/bin/metrics-relay
