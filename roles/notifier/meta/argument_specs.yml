---
argument_specs:
  main:
    short_description: Sends failures of backups and certificate renewal to a webhook
    options:
      notifier_webhook:
        description: The webhook's secret `url`, its `proxy`, and the `sources` of failures that are turned on.
        type: dict
        required: true
      notifier_cluster_name:
        description: The cluster name, which each message has.
        type: str
        default: kubernetes
      notifier_node_name:
        description: The name of this node.
        type: str
        required: true
      notifier_python:
        description: The Python interpreter of the services.
        type: path
        default: /opt/kubeforge/venv/bin/python3
