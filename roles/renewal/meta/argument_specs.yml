---
argument_specs:
  main:
    short_description: Automatic renewal of a machine's certificates
    options:
      renewal_files:
        description: The directory on the admin host with this machine's certificates and kubeconfig files, laid out like /etc/kubernetes.
        type: path
        required: true
      renewal_before:
        description: The remaining lifetime in seconds at which a certificate is renewed.
        type: int
        required: true
      renewal_lifetime:
        description: The lifetime in seconds of a certificate that is signed on the machine. With 0, it keeps its lifetime.
        type: int
        default: 0
      renewal_revoked_until:
        description: The time in POSIX seconds until which certificates with this node's name are revoked, or 0.
        type: int
        default: 0
      renewal_kubelet_certificates:
        description: The kubelet's certificate directory, in which a control-plane machine replaces an expired certificate.
        type: str
        default: /var/lib/kubelet/pki
      renewal_keys:
        description: The CA keys that a control-plane machine needs to sign its own certificates.
        type: list
        elements: str
        default: []
      renewal_python:
        description: The Python interpreter of the services.
        type: path
        default: /opt/kubeforge/venv/bin/python3
