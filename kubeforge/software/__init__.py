"""What machines get: our `bundle`, third-party programs, and the system packages in `base_tree`.

Uses: config, inventory, ssh, state.
"""
