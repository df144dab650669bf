---
- name: Run metrics-relay
  kubeforge.machine.unit:
    name: metrics-relay
    state: "{{ 'started' if metrics_relay_state == 'present' else 'stopped' }}"
    reads: ["{{ __metrics_relay_kubeconfig }}", /opt/kubeforge/venv/pyvenv.cfg]
    changed: "{{ __metrics_relay_files is changed or python_services_installed | default({}) is changed }}"
