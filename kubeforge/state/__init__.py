"""A cluster's keys and records, on the admin host (`local`) and on the control plane (`remote`)."""
