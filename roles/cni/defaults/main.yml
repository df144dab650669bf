---
cni_packages: [containernetworking-plugins, iptables]
cni_conf_dir: /etc/cni/net.d
cni_packaged_dir: /usr/lib/cni
cni_bin_dir: /opt/cni/bin
cni_plugin: kubeforge
cni_modules: []
cni_release: {}
