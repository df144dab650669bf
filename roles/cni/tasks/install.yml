---
- name: Install the CNI plugins
  kubeforge.machine.packages:
    names: "{{ cni_packages | reject('equalto', 'containernetworking-plugins') if cni_release else cni_packages }}"

- name: Install the CNI plugins from their release archive
  kubeforge.machine.software:
    packages: ["{{ cni_release }}"]
  when: cni_release != {}
