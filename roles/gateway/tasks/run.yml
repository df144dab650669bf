---
- name: Run the gateway
  kubeforge.machine.unit:
    name: gateway
    state: "{{ 'started' if gateway_state == 'present' else 'stopped' }}"
    reads: ["{{ __gateway_kubeconfig }}", /opt/kubeforge/venv/pyvenv.cfg]
    changed: "{{ __gateway_files is changed or python_services_installed | default({}) is changed }}"

- name: Run the gateway's HAProxy
  kubeforge.machine.unit:
    name: gateway-haproxy
    state: "{{ 'started' if gateway_state == 'present' else 'stopped' }}"

- name: Remove the gateway's state, including its TLS keys
  kubeforge.machine.files:
    absent: "{{ [__gateway_directory] if gateway_state == 'absent' else [] }}"
