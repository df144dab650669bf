---
- name: Run cluster DNS
  kubeforge.machine.unit:
    name: cluster-dns
    state: "{{ 'started' if cluster_dns_state == 'present' else 'stopped' }}"
    reads: ["{{ __cluster_dns_kubeconfig }}", /opt/kubeforge/venv/pyvenv.cfg]
    changed: "{{ __cluster_dns_files is changed or python_services_installed | default({}) is changed }}"
