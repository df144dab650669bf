---
# A third-party network installs its own plugins and configuration in the standard directories.
- name: Load the kernel modules for the CNI plugin
  kubeforge.machine.kernel: {modules: "{{ cni_modules }}"}

- name: Configure the machine for a third-party CNI plugin
  kubeforge.machine.files:
    directories:
      - {path: "{{ cni_conf_dir }}"}
      - {path: "{{ cni_bin_dir }}"}
    files:
      - {content: "{{ cni_plugin }}\n", dest: /etc/kubeforge/network-plugin}
      - {content: "{{ cni_modules | map('regex_replace', '$', '\n') | join }}", dest: /etc/modules-load.d/kubeforge-cni.conf}
      # systemd-networkd would delete routes that it did not create.
      - {template: networkd.conf.j2, dest: /etc/systemd/networkd.conf.d/kubeforge-cni.conf}
