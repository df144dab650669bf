"""Creates machines as local containers, libvirt VMs or cloud instances; see `interface`."""

from kubeforge.config import providers
from kubeforge.providers import interface


def provider_for(settings: interface.ProvisionSettings) -> interface.Destroyer | None:  # noqa: TID251
    """Return the configured provider, or None for existing machines.

    Raises: interface.ProvisionError for a provider that is unknown.
    """
    match settings.provider:
        case "none":
            return None
        case "local":
            from kubeforge.providers.local import provider

            return provider.LocalProvider(settings)
        case "libvirt":
            from kubeforge.providers.libvirt import provider as libvirt

            return libvirt.LibvirtProvider(settings)
        case name if name in providers.CLOUDS:
            from kubeforge.providers.stacks import provider as stacks

            return stacks.StackProvider(settings)
        case name:
            supported_providers = ", ".join(sorted((*providers.CLOUDS, "libvirt", "local", "none")))
            raise interface.ProvisionError(
                f"provider {name!r} is unknown", hint=f"valid providers: {supported_providers}"
            )
