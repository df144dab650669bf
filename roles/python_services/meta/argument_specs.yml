---
argument_specs:
  main:
    short_description: Python, the services and their dependencies, installed from the bundle
    options:
      python_services_bundle:
        description: The bundle directory on the admin host for this machine's architecture.
        type: path
        required: true
      python_services_root:
        description: The installation directory on the machine. The virtual environment is its venv subdirectory.
        type: path
        default: /opt/kubeforge
      python_services_users:
        description: The system users that this machine's services run as.
        type: list
        elements: str
        default: []
      python_services_omitted_packages:
        description: The bundle's packages that none of this machine's services imports.
        type: list
        elements: str
        default: []
