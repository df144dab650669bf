---
# All is in the shared configuration.
