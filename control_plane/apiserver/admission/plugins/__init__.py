"""The built-in admission plugins. Small related plugins share a module."""
