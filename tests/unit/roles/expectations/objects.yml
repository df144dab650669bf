---
# The built-in objects that every cluster has. test_expectations.py describes the format.
nodes join with a token that expires:
  default/cp1 ClusterRoleBinding:kubeadm:kubelet-bootstrap: roleRef.name=system:node-bootstrapper
  default/cp1 ClusterRoleBinding:kubeadm:node-autoapprove-bootstrap: roleRef.name=...:nodeclient
  default/cp1 ClusterRoleBinding:kubeadm:kubelet-bootstrap ClusterRoleBinding:kubeadm:node-autoapprove-bootstrap: |
    subjects.name=system:bootstrappers:kubeadm:default-node-token
  default/cp1 ClusterRoleBinding:kubeadm:node-autoapprove-certificate-rotation: |
    roleRef.name=...:selfnodeclient
    subjects.name=system:nodes
  default/cp1 ClusterRole:kubeadm:get-nodes Role:kubeforge:machines Role:kubeadm:bootstrap-signer-clusterinfo: rules.verbs=[get]
  default/cp1 Role:kubeforge:machines: rules.resourceNames=[kubeforge-machines]
  default/cp1 ConfigMap:kubeforge-machines: |
    data.machines={"cp1": ["192.0.2.11"], "w1": ["192.0.2.12"]}
    data.joining={"...": ["w1"]}
anybody can read where the API is, and nothing else:
  default/cp1 Role:kubeadm:bootstrap-signer-clusterinfo: rules.resourceNames=[cluster-info]
  default/cp1 ConfigMap:cluster-info: |
    metadata.namespace=kube-public
    ...certificate-authority-data: Q0E=...server: https://192.0.2.11:6443...
tools find kubeadm's description of the cluster:
  default/cp1 ConfigMap:kubeadm-config: |
    ...clusterName: example...controlPlaneEndpoint: 192.0.2.11:6443...kubernetesVersion: v1.37...
    ...dnsDomain: cluster.local...podSubnet: 10.244.0.0/16...serviceSubnet: 10.96.0.0/12...
  ipv6/cp1 ConfigMap:kubeadm-config: |
    ...controlPlaneEndpoint: [2001:db8::9]:6443...
administrators and the API server have their permissions:
  default/cp1 ClusterRoleBinding:kubeadm:cluster-admins: |
    roleRef.name=cluster-admin
    subjects.name=kubeadm:cluster-admins
  default/cp1 ClusterRoleBinding:kubeforge:kubelet-api-admin: |
    roleRef.name=system:kubelet-api-admin
    subjects.name=kube-apiserver-kubelet-client
viewers see routes and snapshots:
  default/cp1 ClusterRole:kubeforge:aggregate-to-view: ...httproutes...volumesnapshots...
cluster DNS has a Service without pods:
  default/cp1 Service:kube-dns: |
    spec.clusterIP=10.96.0.10
    spec.ports=[{"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53} {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53}]
    no spec.selector...
  default/cp1 Deployment:coredns: no ...
  default/cp1 ClusterRole:kubeforge:cluster-dns: rules.resources=[services endpoints pods namespaces nodes]
  default/cp1 ClusterRoleBinding:kubeforge:cluster-dns RoleBinding:kubeforge:cluster-dns: subjects.name=system:cluster-dns
CoreDNS is confined:
  external/cp1 Deployment:coredns: |
    ...securityContext.allowPrivilegeEscalation=false
    ...securityContext.readOnlyRootFilesystem=true
    ...securityContext.capabilities.drop=[ALL]
    ...dnsPolicy=Default
    ...readinessProbe.httpGet.port=8181
    ...livenessProbe.httpGet.port=8080
the metrics API reaches the metrics server:
  default/cp1 APIService:v1beta1.metrics.k8s.io: |
    spec.caBundle=Q0E=
    spec.service.name=metrics-server
    spec.service.port=443
  default/cp1 Service:metrics-server: |
    spec.ports.port=443
    spec.ports.targetPort=4443
  default/cp1 ClusterRole:system:metrics-server: rules.resources=[nodes/metrics]
  default/cp1 Endpoints:metrics-server: no ...
local volumes are the default:
  default/cp1 StorageClass:node-storage VolumeSnapshotClass:node-storage: ...is-default-class=true
  default/cp1 StorageClass:node-storage: |
    volumeBindingMode=WaitForFirstConsumer
    allowVolumeExpansion=true
    reclaimPolicy=Delete
  default/cp1 CSIDriver:node-storage.kubeforge.io: |
    spec.attachRequired=false
    spec.storageCapacity=true
a cloud's CSI driver stays off machines outside the cloud:
  aws/cp1 DaemonSet:ebs-csi-node: ...matchExpressions.operator=DoesNotExist
  aws/cp1 Deployment:ebs-csi-controller: spec.replicas=1
