---
- name: Install the services
  kubeforge.machine.runtime:
    bundle: "{{ python_services_bundle }}"
    root: "{{ python_services_root }}"
    omitted: "{{ python_services_omitted_packages }}"
  register: python_services_installed
