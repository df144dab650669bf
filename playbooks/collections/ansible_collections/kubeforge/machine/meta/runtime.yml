---
# The plugins use private parts of ansible-core, which change between minor versions.
requires_ansible: ">=2.19.0,!=2.20.*,!=2.21.*,<2.23.0"
