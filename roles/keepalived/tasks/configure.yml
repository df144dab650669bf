---
- name: Configure keepalived
  kubeforge.machine.files:
    files:
      - {template: keepalived.conf.j2, dest: /etc/keepalived/keepalived.conf, mode: "0600", shared: true}
      - {copy: "{{ role_path }}/files/address_guard.py", dest: /etc/kubeforge/address_guard.py}
      - {template: address_guard.json.j2, dest: /etc/kubeforge/address_guard.json}
      - {template: override.conf.j2, dest: /etc/systemd/system/keepalived.service.d/kubeforge.conf}
  register: __keepalived_files
