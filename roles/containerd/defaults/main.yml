---
containerd_packages: ["containerd|containerd.io|moby-containerd", "runc|containerd.io|moby-runc"]
containerd_images: []
containerd_registries: []
containerd_registry_logins: []
containerd_runtimes: []
containerd_runtime_packages: []
containerd_systemd_cgroup: true
containerd_restrict_oom_score_adj: false
containerd_disable_hugetlb_controller: true
containerd_cni_bin_dir: /usr/lib/cni
containerd_cni_conf_dir: /etc/cni/net.d
containerd_imports: [/etc/containerd/conf.d/*.toml]
containerd_registry_config: /etc/containerd/certs.d
containerd_proxy_environment: {}
containerd_trusted_cas: ""
containerd_own_version: ""
containerd_release: {}
containerd_runc_release: {}
containerd_apparmor_profile: ""
