---
- name: Install etcd
  kubeforge.machine.packages:
    names: "{{ etcd_packages }}"
  when: etcd_release == {}

- name: Install etcd from its release archive
  kubeforge.machine.software:
    packages: ["{{ etcd_release }}"]
  when: etcd_release != {}

- name: Create etcd's user
  kubeforge.machine.users: {group: kubernetes, names: [etcd]}
  when: etcd_release != {}
