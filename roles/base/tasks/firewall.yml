---
- name: Configure the host firewall
  kubeforge.machine.files:
    files:
      - {copy: "{{ role_path }}/files/firewall.py", dest: /etc/kubeforge/firewall.py}
      - {template: firewall.json.j2, dest: /etc/kubeforge/firewall.json}
      - {template: firewall.service.j2, dest: /etc/systemd/system/kubeforge-firewall.service}

- name: Allow the cluster's traffic
  kubeforge.machine.unit:
    name: kubeforge-firewall
    reads: [/etc/kubeforge/firewall.py, /etc/kubeforge/firewall.json]
