---
- name: Configure the running kernel
  kubeforge.machine.kernel:
    modules: "{{ base_modules }}"
    sysctls: "{{ base_sysctls }}"
    own_kernel_sysctls: "{{ base_own_kernel_sysctls }}"
    minimums: "{{ base_sysctl_minimums }}"
    set_by_services: "{{ base_service_sysctls }}"
    needs: "{{ base_needs }}"

- name: Firewall
  ansible.builtin.import_tasks: firewall.yml
  tags: [base_firewall]
