# A KubeForge inventory for virtual machines on libvirt. See docs/libvirt.md.
# Preview it with `kubeforge plan`, and apply it with `kubeforge up`. docs/settings.md lists all settings.
# A setting that is commented out shows its default, unless it is marked as an example.
all:
  children:
    # These five VMs need 20 GiB of memory. The cluster tolerates the failure of one VM, but not of the hypervisor.
    # For a smaller cluster, remove cp2, cp3, w2 and the setting `api`.
    control_plane:
      hosts:
        cp1: {ansible_host: 10.78.0.11}
        cp2: {ansible_host: 10.78.0.12}
        cp3: {ansible_host: 10.78.0.13}
    workers:
      hosts:
        w1: {ansible_host: 10.78.0.21}
        w2: {ansible_host: 10.78.0.22}

  vars:
    kubeforge:
      name: my-cluster
      provider: libvirt
      libvirt:
        sizes:
          control_plane: cpu=2,memory=4Gi,disk=30Gi
          workers: cpu=2,memory=4Gi,disk=30Gi

        # KubeForge creates this NAT network. If you set a bridge, write the bridge's subnet here.
        network: 10.78.0.0/24
        # bridge: br0               # example
        # uri: qemu:///system       # or qemu+ssh://USER@HOST/system, which needs a bridge
        # image: images/debian.qcow2  # example: replaces the latest Debian 13 cloud image

      # The API's virtual IP moves between the control-plane VMs.
      api:
        vip: 10.78.0.10

      # Each control-plane machine keeps nightly backups of the cluster, unless you set a target.
      # backup: {target: "operator:backups"}  # example: a directory on this computer; see docs/backup.md for S3

      # Download supported releases of etcd, containerd, runc and the CNI plugins.
      software:
        source: upstream            # or distribution, whose packages may be past end of life
