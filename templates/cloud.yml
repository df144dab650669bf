# A KubeForge inventory for a cloud. KubeForge creates the machines, the network and the load balancer.
# Preview it with `kubeforge plan`, and apply it with `kubeforge up`. docs/settings.md lists all settings.
# A setting that is commented out shows its default, unless it is marked as an example.
all:
  vars:
    kubeforge:
      name: my-cluster
      provider: aws
      cloud:
        # The machines are spread across zones. Three control-plane machines tolerate the failure of one.
        control_plane:
          count: 3
          # size: ""                # if empty, a general-purpose size with 2 vCPUs and 8 GB
          # disk: 40                # GiB
        pools:
          - name: general
            count: 2
            # max: 10               # example: lets `kubeforge watch` scale the pool
            # size: ""
            # spot: false
            # labels: {disk: fast}  # example

        region: eu-central-1
        # zones: []                 # if empty, the region's first three zones
        # network: 10.80.0.0/16

        access:
          mode: bastion             # or public, private, ssm (AWS) or iap (Google Cloud)
          # These networks can reach SSH and the API. Restrict them to your own, such as 192.0.2.0/24.
          ssh_from: [0.0.0.0/0]
          api_from: [0.0.0.0/0]

      # Each control-plane machine keeps nightly backups of the cluster, unless you set a target.
      # backup: {target: "operator:backups"}  # example: a directory on this computer; see docs/backup.md for S3

      # Download supported releases of etcd, containerd, runc and the CNI plugins.
      software:
        source: upstream            # or distribution, whose packages may be past end of life
