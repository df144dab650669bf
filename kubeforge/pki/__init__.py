"""A cluster's keys and certificates. `desired_certificates` lists them, and `stage` issues them."""
