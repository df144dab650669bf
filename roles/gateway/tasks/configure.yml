---
- name: Configure the gateway
  kubeforge.machine.files:
    files: "{{ __gateway_written if gateway_state == 'present' else [] }}"
    absent: "{{ [__gateway_kubeconfig] if gateway_state == 'absent' else [] }}"
  vars:
    __gateway_written:
      - copy: "{{ gateway_files }}/gateway.conf"
        dest: "{{ __gateway_kubeconfig }}"
        mode: "0600"
        owner: gateway
        group: gateway
        secret: true
      - template: service.j2
        dest: /etc/systemd/system/gateway.service
        vars: {unit: "{{ __gateway_unit }}"}
      - {template: haproxy.service.j2, dest: /etc/systemd/system/gateway-haproxy.service}
      - {template: haproxy-stop.conf.j2, dest: /etc/systemd/system/gateway-haproxy.service.d/kubeforge.conf}
  register: __gateway_files
