---
# The plugins use private parts of ansible-core, which change between minor versions.
requires_ansible: ">=2.22.0,<2.23.0"
