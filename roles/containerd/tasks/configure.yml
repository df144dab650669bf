---
- name: Configure containerd
  kubeforge.machine.files:
    directories: "{{ [{'path': containerd_registry_config}] + (__containerd_private_directories if containerd_registry_logins else []) }}"
    files: "{{ __containerd_written + (__containerd_from_release if containerd_release else []) + __containerd_hosts + __containerd_authorities }}"
    tidy: ["{{ containerd_registry_config }}/*/hosts.toml", "{{ containerd_registry_config }}/*/ca.crt"]
  register: __containerd_files

- name: Proxy
  ansible.builtin.import_tasks: proxy.yml
