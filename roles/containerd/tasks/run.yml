---
- name: Run containerd
  kubeforge.machine.unit:
    name: containerd
    reads: [/etc/containerd/config.toml, /etc/kubeforge/containerd-proxy.env]
    # What is said of registries is read at every pull.
    changed: "{{ __containerd_files.written | reject('match', containerd_registry_config ~ '/') | length > 0 or __containerd_proxy is changed }}"

- name: Wait for containerd
  kubeforge.machine.ready:
    names: [containerd]
    timeout: 60

- name: Import the images
  kubeforge.machine.images:
    images: "{{ containerd_images }}"
