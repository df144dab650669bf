# A KubeForge inventory for a cluster in a cloud. `kubeforge up -i FILE` creates the machines, the network and the
# load balancer, and updates them when you change this file. You do not list any hosts. Settings that are commented
# out show their default.
all:
  vars:
    kubeforge:
      name: my-cluster
      provider: aws

      # etcd, containerd, runc and the CNI plugins. upstream: supported releases, which this computer downloads and
      # verifies. distribution: the packages of the machines' distribution, which may be past end of life.
      software:
        source: upstream
        # mirror: ""                # a directory or URL with the release files, for air-gapped sites

      cloud:
        region: eu-central-1
        # zones: []                 # defaults to the region's first three zones
        # network: 10.80.0.0/16
        # existing: {network: "", private: [], public: []}  # use an existing network and subnets

        control_plane:
          count: 3                  # 1, 3, 5 or 7
          # size: ""                # defaults to a general-purpose size with 2 vCPUs and 8 GB
          # architecture: x86_64    # or aarch64
          # disk: 40                # GiB
          # zones: []               # defaults to all of the cluster's zones

        # Any number of node pools. When a pool shrinks or its machines are replaced, nodes are drained before
        # their machines are deleted. Replacements are created first.
        pools:
          - name: general
            count: 2
            # min: 0                # bounds for count, and for autoscalers
            # max: 10
            # size: ""
            # zones: []             # defaults to all of the cluster's zones
            # image: ""
            # spot: false           # spot instances, which the cloud can reclaim
            # labels: {}
            # taints: []            # for example [{key: dedicated, value: gpu, effect: NoSchedule}]

        # api_load_balancer: cloud  # or haproxy, on machines that KubeForge creates
        access:
          mode: bastion             # or public, ssm (AWS), iap (Google Cloud), private
          # Networks that may reach SSH and the API. Restrict them to your own, such as 192.0.2.0/24.
          ssh_from: [0.0.0.0/0]
          api_from: [0.0.0.0/0]
          # nodes_from: []          # networks of your own machines, which you list in the group `workers`
        # dns: {name: api.example.org, zone: Z123}  # a DNS name for the API in an existing zone
        # csi: true                 # the cloud's CSI driver, with a default StorageClass
        # image: ""                 # defaults to the official Debian 13 image
        # tags: {}
        # backend: ""               # any Pulumi backend; defaults to the state directory next to this file
