---
- name: Create the configuration directory, and keep NetworkManager away from pods' interfaces
  kubeforge.machine.files:
    directories:
      - {path: "{{ cni_conf_dir }}"}
    files:
      - {template: network-manager.conf.j2, dest: /etc/NetworkManager/conf.d/kubeforge-cni.conf}
  register: __cni_files

- name: Reload NetworkManager # noqa: no-handler
  kubeforge.machine.shell:
    script: |
      if systemctl is-active --quiet NetworkManager; then
        systemctl reload NetworkManager && echo reloaded
      fi
  when: __cni_files is changed and kubeforge_machine.network_manager | default(true)
  register: __cni_reload
  changed_when: __cni_reload.stdout != ''
