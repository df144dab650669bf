---
- name: Configure cluster DNS
  kubeforge.machine.files:
    files: "{{ __cluster_dns_written if cluster_dns_state == 'present' else [] }}"
    absent: "{{ [__cluster_dns_kubeconfig] if cluster_dns_state == 'absent' else [] }}"
  vars:
    __cluster_dns_written:
      - copy: "{{ cluster_dns_files }}/cluster-dns.conf"
        dest: "{{ __cluster_dns_kubeconfig }}"
        mode: "0600"
        owner: cluster-dns
        group: cluster-dns
        secret: true
      - template: service.j2
        dest: /etc/systemd/system/cluster-dns.service
        vars: {unit: "{{ __cluster_dns_unit }}"}
  register: __cluster_dns_files
