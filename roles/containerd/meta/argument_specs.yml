---
argument_specs:
  main:
    short_description: containerd, the container runtime
    options:
      containerd_trusted_cas:
        description: The CA certificates that the base role has written. containerd trusts them, and restarts when they change.
        type: str
        default: ""
      containerd_proxy_environment:
        description: The values of C(HTTP_PROXY), C(HTTPS_PROXY) and C(NO_PROXY) for containerd.
        type: dict
        default: {}
      containerd_runc_release:
        description: The release to install with the module kubeforge.machine.software. If it is empty, the distribution's package is used.
        type: dict
        default: {}
      containerd_release:
        description: The release to install with the module kubeforge.machine.software. If it is empty, the distribution's package is used.
        type: dict
        default: {}
      containerd_own_version:
        description: The version of a containerd that the machine already has, with runc and a unit. The role then installs neither.
        type: str
        default: ""
      containerd_packages:
        description: The packages to install.
        type: list
        elements: str
        default: ["containerd|containerd.io|moby-containerd", "runc|containerd.io|moby-runc"]
      containerd_sandbox_image:
        description: The pod sandbox (pause) image.
        type: str
        required: true
      containerd_images:
        description: The images to import.
        type: list
        elements: dict
        default: []
        options:
          name:
            description: The image name that pods use.
            type: str
            required: true
          tar:
            description: The path of the OCI archive on the admin host.
            type: path
            required: true
      containerd_registries:
        description: Registry mirrors and CAs. The configuration of other registries is kept.
        type: list
        elements: dict
        default: []
        options:
          name:
            description: The registry as it appears in image names, or _default for all others.
            type: str
            required: true
          ca:
            description: The registry's CA certificates in PEM format, if it uses a private CA.
            type: str
            default: ""
          server:
            description: The host to try after the mirrors. An empty url means the registry itself.
            type: dict
            required: true
            options: &host
              url:
                description: The URL of the host.
                type: str
                required: true
              ca:
                description: The registry whose CA verifies this host.
                type: str
                default: ""
              skip_verify:
                description: Whether to skip certificate verification.
                type: bool
                default: false
              override_path:
                description: Whether the URL's path is the API root, and not a prefix of it.
                type: bool
                default: false
          hosts:
            description: The mirrors, in the order in which they are tried.
            type: list
            elements: dict
            default: []
            options: *host
      containerd_registry_logins:
        description: The registry credentials for pods without an image pull secret.
        type: list
        elements: dict
        default: []
        options:
          host:
            description: The registry host.
            type: str
            required: true
          username:
            description: The user name.
            type: str
            required: true
          password:
            description: The password.
            type: str
            required: true
            no_log: true
      containerd_runtimes:
        description: Additional runtime handlers for RuntimeClasses.
        type: list
        elements: dict
        default: []
        options:
          name:
            description: The name of the handler.
            type: str
            required: true
          path:
            description: A runc-compatible executable, or a containerd shim.
            type: path
            required: true
          shim:
            description: The type of the shim, such as io.containerd.runsc.v1. Omit it for a runc-compatible executable.
            type: str
          config:
            description: The configuration file of the shim.
            type: str
            default: ""
          annotations:
            description: Patterns of the pod annotations to pass to the runtime.
            type: list
            elements: str
            default: []
      containerd_runtime_packages:
        description: The packages that provide the executables in containerd_runtimes.
        type: list
        elements: str
        default: []
      containerd_systemd_cgroup:
        description: Whether to use the systemd cgroup driver. It must match the kubelet's cgroupDriver.
        type: bool
        default: true
      containerd_restrict_oom_score_adj:
        description: Whether to avoid lowering OOM scores. Needed if the machine is a container without CAP_SYS_RESOURCE.
        type: bool
        default: false
      containerd_disable_hugetlb_controller:
        description: Whether to ignore huge page limits. Set it to false if the machine has the hugetlb cgroup controller.
        type: bool
        default: true
      containerd_apparmor_profile:
        description: >-
          A loaded AppArmor profile under which containerd_release runs, with its shims and runc. On Ubuntu 26.04, set it to runc, or
          processes from exec cannot send signals.
        type: str
        default: ""
      containerd_cni_bin_dir:
        description: The directory of the CNI plugins.
        type: path
        default: /usr/lib/cni
      containerd_cni_conf_dir:
        description: The CNI configuration directory.
        type: path
        default: /etc/cni/net.d
      containerd_imports:
        description: Patterns of further configuration files. The NVIDIA Container Toolkit, for example, adds one.
        type: list
        elements: str
        default: [/etc/containerd/conf.d/*.toml]
      containerd_registry_config:
        description: The directory with a hosts.toml for each registry.
        type: path
        default: /etc/containerd/certs.d
