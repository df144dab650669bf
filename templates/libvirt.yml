# A KubeForge inventory for virtual machines on libvirt. See docs/libvirt.md.
# Create the cluster with `kubeforge up -i FILE`, and run that again whenever you change this file.
# Settings that are commented out show their default or an example. docs/settings.md lists all of them.
all:
  vars:
    kubeforge:
      name: my-cluster
      provider: libvirt
      # etcd, containerd, runc and the CNI plugins: upstream releases, or `distribution` packages.
      software:
        source: upstream
      libvirt:
        # uri: qemu:///system       # or qemu+ssh://USER@HOST/system, which needs a bridge

        # The default image is the latest Debian 13 cloud image.
        # image: images/debian.qcow2  # a path, or a URL together with image_checksum

        # KubeForge creates this NAT network. With a bridge, name the bridge's subnet instead.
        network: 10.78.0.0/24
        # bridge: br0

        sizes:
          control_plane: cpu=2,memory=4Gi,disk=30Gi
          workers: cpu=2,memory=4Gi,disk=30Gi

        # Additional workers. `kubeforge watch` scales pools that have a max.
        # pools: [{name: burst, count: 0, max: 3, size: "cpu=4,memory=8Gi"}]

      # For high availability, add two control-plane machines and a free address for the API.
      # api: {vip: 10.78.0.10}

  children:
    control_plane:
      hosts:
        cp1: {ansible_host: 10.78.0.11}

    workers:
      hosts:
        w1: {ansible_host: 10.78.0.21}
