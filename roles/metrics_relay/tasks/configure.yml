---
- name: Configure metrics-relay
  kubeforge.machine.files:
    files: "{{ __metrics_relay_written if metrics_relay_state == 'present' else [] }}"
    absent: "{{ [__metrics_relay_kubeconfig] if metrics_relay_state == 'absent' else [] }}"
  vars:
    __metrics_relay_written:
      - copy: "{{ metrics_relay_files }}/metrics-relay.conf"
        dest: "{{ __metrics_relay_kubeconfig }}"
        mode: "0600"
        owner: metrics-relay
        group: metrics-relay
        secret: true
      - template: service.j2
        dest: /etc/systemd/system/metrics-relay.service
        vars: {unit: "{{ __metrics_relay_unit }}"}
  register: __metrics_relay_files
