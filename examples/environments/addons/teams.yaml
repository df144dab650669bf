apiVersion: v1
kind: Namespace
metadata:
  name: payments
---
apiVersion: v1
kind: ResourceQuota
metadata:
  name: pods
  namespace: payments
spec:
  hard: {pods: "50"}
