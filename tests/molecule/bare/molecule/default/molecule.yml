---
# Roles that install from the distribution, on one machine that has nothing; each role's own scenario tells what is verified.
ansible:
  env:
    ANSIBLE_ROLES_PATH: ${MOLECULE_PROJECT_DIRECTORY}/../../../roles
    ANSIBLE_COLLECTIONS_PATH: ${MOLECULE_PROJECT_DIRECTORY}/../../../playbooks/collections
  playbooks:
    create: ${MOLECULE_PROJECT_DIRECTORY}/../create.yml
    prepare: ${MOLECULE_PROJECT_DIRECTORY}/../prepare.yml
    destroy: ${MOLECULE_PROJECT_DIRECTORY}/../destroy.yml
provisioner:
  inventory:
    links:
      group_vars: ${MOLECULE_PROJECT_DIRECTORY}/../../../playbooks/group_vars
