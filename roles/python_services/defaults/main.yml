---
python_services_root: /opt/kubeforge
python_services_users: []
python_services_omitted_packages: []
