---
# This scenario uses only the shared configuration, .config/molecule/config.yml.
