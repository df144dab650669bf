---
# Installs the distribution's updates for etcd, containerd, runc, HAProxy, keepalived and the kernel. `kubeforge up --packages`
# runs it for one wave of machines at a time, and then with the tag `reboot` for the machines that need a reboot.

- name: Update
  hosts: all
  gather_facts: false
  tasks:
    - name: Update the distribution's packages
      kubeforge.machine.updates:
        units: "{{ kubeforge_units }}"
      tags: [packages]

    - name: Reboot
      kubeforge.machine.reboot:
        msg: KubeForge is rebooting this machine to apply updates
      tags: [reboot]

    - name: Wait for the services
      kubeforge.machine.ready:
        names: "{{ kubeforge_units }}"
      tags: [reboot]
