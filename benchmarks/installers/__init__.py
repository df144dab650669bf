"""Compares `kubeforge up` with kubeadm, for `up.py --peers`.

Each side gets new local machines from the same image: one for the control plane, and the rest as workers.
Both run that image's etcd, containerd, runc and CNI plugins, with the cgroupfs driver.

The clock starts when the machines have booted and all software is on the admin host. Both sides copy it over
SSH to all machines at once, and the workers join in parallel. One observer stops the clock for both: when all
nodes are Ready, and when the last machine gets a response from the DNS Service's cluster IP. The rows marked
"preinstalled" leave out kubeadm's copying and image imports, but nothing of KubeForge's work.

These differences remain:

- kubeadm's pod network is a CNI file and static routes, written once kube-proxy works, without the pods of a
  real plugin. KubeForge also runs its network agent, metrics-server and CSI driver, and `up` ends with tests.
- kubeadm runs the control plane, kube-proxy (iptables) and two CoreDNS replicas as pods. KubeForge runs
  systemd units, with kube-proxy in nftables mode and one DNS server.
- kubeadm generates RSA keys, and KubeForge ECDSA keys. Both are the defaults.
- kubeadm's images are built from the binaries in `--peers`, and CoreDNS only serves the cluster's zone.
- All machines and the admin host share this computer's cores.
"""
