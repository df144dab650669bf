---
- name: Record the machine's cluster and keep its current release
  kubeforge.machine.identity:
    identity: "{{ base_identity }}"

- name: Configure the kernel and updates
  kubeforge.machine.files:
    files: "{{ __base_files + (__base_apt_files if __base_has_apt else []) }}"
  vars:
    __base_files:
      - {template: modules.conf.j2, dest: /etc/modules-load.d/kubeforge.conf}
      - {template: sysctl.conf.j2, dest: /etc/sysctl.d/90-kubeforge.conf}
      - {template: networkd.conf.j2, dest: /etc/systemd/networkd.conf.d/kubeforge.conf}
    __base_apt_files:
      - {template: package_lists.conf.j2, dest: /etc/apt/apt.conf.d/05kubeforge}
      - {template: updates.conf.j2, dest: /etc/apt/apt.conf.d/52kubeforge}
      - {template: needrestart.conf.j2, dest: /etc/needrestart/conf.d/kubeforge.conf}
