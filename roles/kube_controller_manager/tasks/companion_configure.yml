---
- name: Configure the companion of upstream's controller manager
  kubeforge.machine.files:
    files:
      - template: service.j2
        dest: /etc/systemd/system/companion-controllers.service
        vars: {unit: "{{ __kube_controller_manager_companion_unit }}"}
  register: __kube_controller_manager_companion_files
