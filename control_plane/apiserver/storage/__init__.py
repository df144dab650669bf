"""The etcd and SQLite storage backends, and the watch cache in front of them."""
