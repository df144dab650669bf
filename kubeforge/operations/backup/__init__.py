"""The cluster's data as a file: saved from one machine, put back on all that hold it."""
