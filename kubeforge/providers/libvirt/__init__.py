"""Virtual machines on a libvirt hypervisor; `provider` is the entry point.

Everything goes through libvirt's API, so a remote hypervisor needs no shared file system. The client is
`virsh`, because libvirt's Python binding has no wheels and would need a compiler on the admin host.
"""
