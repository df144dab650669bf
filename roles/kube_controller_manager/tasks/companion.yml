---
# Only for a machine that runs upstream's controller manager, after this role's main tasks.
- name: Configure
  ansible.builtin.import_tasks: companion_configure.yml
  tags: [kube_controller_manager, kube_controller_manager_configure]

- name: Run the companion of upstream's controller manager
  kubeforge.machine.unit:
    name: companion-controllers
    reads: ["{{ __kube_controller_manager_kubeconfig }}", /opt/kubeforge/venv/pyvenv.cfg]
    changed: "{{ __kube_controller_manager_companion_files is changed or python_services_installed | default({}) is changed }}"
  tags: [kube_controller_manager, kube_controller_manager_run]
