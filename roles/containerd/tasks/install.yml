---
- name: Install containerd
  kubeforge.machine.packages:
    names: "{{ ([] if containerd_release or containerd_own_version else containerd_packages) + containerd_runtime_packages }}"
    service: containerd
  register: __containerd_installed

- name: Install containerd and runc from their releases
  kubeforge.machine.software:
    packages: "{{ [containerd_release, containerd_runc_release] | select }}"
    service: containerd
  when: containerd_release != {}
