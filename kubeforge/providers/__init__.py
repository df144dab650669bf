"""Creates machines as local containers, libvirt VMs or cloud instances; see `interface`.

Uses: config, inventory, pulumi, software, ssh, state.
"""

from kubeforge.config import providers
from kubeforge.providers import interface
lazy from kubeforge.providers.libvirt import provider as libvirt_provider
lazy from kubeforge.providers.local import provider as local_provider
lazy from kubeforge.providers.stacks import provider as stack_provider


def provider_for(settings: interface.ProvisionSettings) -> interface.Destroyer | None:  # noqa: TID251
    """Return the configured provider, or None for existing machines.

    Raises: interface.ProvisionError for a provider that is unknown.
    """
    match settings.provider:
        case "none":
            return None
        case "local":
            return local_provider.LocalProvider(settings)
        case "libvirt":
            return libvirt_provider.LibvirtProvider(settings)
        case name if name in providers.CLOUDS:
            return stack_provider.StackProvider(settings)
        case name:
            supported_providers = ", ".join(sorted((*providers.CLOUDS, "libvirt", "local", "none")))
            raise interface.ProvisionError(
                f"provider {name!r} is unknown", hint=f"valid providers: {supported_providers}"
            )
