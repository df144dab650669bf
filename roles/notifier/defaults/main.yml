---
notifier_cluster_name: kubernetes
notifier_python: /opt/kubeforge/venv/bin/python3
