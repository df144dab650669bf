---
renewal_keys: []
renewal_kubelet_certificates: /var/lib/kubelet/pki
renewal_lifetime: 0
renewal_python: /opt/kubeforge/venv/bin/python3
renewal_revoked_until: 0
