"""The inventory: an Ansible YAML file as frozen values (`model`), read (`load`) and checked (`validate`).

Uses: config, state.
"""
