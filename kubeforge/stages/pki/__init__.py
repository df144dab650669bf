"""A cluster's keys and certificates. `desired` lists them, and `stage` issues and renews them."""
