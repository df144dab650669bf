"""Lists the images that an inventory needs, from its built-in objects and add-ons, without a cluster."""

import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.api.meta import Object
from kubeforge import api_session, resources
from kubeforge.addons import helm_commands, sources
from kubeforge.images import mentions, references
from kubeforge.inventory import model
from kubeforge.objects import manifests
from kubeforge.software.bundle import cache


class Use(msgspec.Struct, frozen=True, kw_only=True):
    """An image, and the add-on and object, or the setting, that names it."""

    mention: mentions.Mention
    source: str


class Requirements(msgspec.Struct, frozen=True, kw_only=True):
    """The images' uses in the order of installation. `problems` name the charts that were left out."""

    uses: tuple[Use, ...]
    problems: tuple[str, ...] = ()

    @property
    def uses_by_image(self) -> dict[str, list[Use]]:
        """The uses of each complete image reference, sorted by reference."""
        result: dict[str, list[Use]] = {}
        for use in sorted(self.uses, key=lambda use: use.mention.image):
            if use.mention.is_complete:
                result.setdefault(use.mention.image, []).append(use)
        return result


def find(inventory: model.Inventory, store: cache.Cache | None = None) -> Requirements:
    """Return what a new cluster needs. The images that KubeForge builds itself are left out.

    Raises: errors.ConfigError if an add-on cannot be loaded.
    """
    settings = inventory.settings
    uses = [
        Use(mention=mentions.Mention(image=references.qualify_image_name_if_valid(image)), source=setting)
        for setting, image in (("images.pause", settings.images.pause), ("images.test", settings.images.test))
        if image
    ]
    values = manifests.template_values(inventory, b"", "", "")
    for obj in manifests.render(resources.path("templates/addons"), values):
        uses += _uses(obj["metadata"]["labels"].get(manifests.ADDON_LABEL, "built-in objects"), obj)
    addons = sources.read(inventory, store)  # This can put Helm on the PATH.
    helm, problems = helm_commands.Helm(Path(os.devnull)), []
    for addon in addons:
        objects = [manifest.object for manifest in addon.manifests]
        if addon.chart:
            try:
                objects = api_session.run_coroutine(
                    helm.render_offline(addon, addon.settings.namespace or "default")
                )
            except (helm_commands.HelmError, ValueError) as error:
                problems.append(
                    f"add-on {addon.name}: its chart cannot be rendered without a cluster: {error}"
                )
        uses += [use for obj in objects for use in _uses(addon.name, obj)]
    return Requirements(uses=tuple(uses), problems=tuple(problems))


def _uses(addon: str, obj: Object) -> Iterator[Use]:
    for mention in mentions.find(obj):
        yield Use(mention=mention, source=f"{addon}: {manifests.display_name(obj)}")


def notes(inventory: model.Inventory, requirements: Requirements) -> Iterator[str]:
    """Yield what would still keep pods from starting without a registry, and what the list cannot know."""
    for use in requirements.uses:
        if use.mention.always_pulls:
            yield (
                f"{use.source} has imagePullPolicy: Always for {use.mention.image}, so it ignores a "
                "preloaded image; set IfNotPresent in its values or manifest, or use a registry mirror"
            )
        elif not use.mention.is_complete:
            yield f"{use.source} names {use.mention.image!r}, which is not a complete image and is not listed"
    for image, uses in requirements.uses_by_image.items():
        if all(use.mention.is_inferred for use in uses):
            yield f"{image} is listed because {uses[0].source} names it, though not as a container's image"
    flags = inventory.settings.component_flags.get("kube-apiserver", {})
    if "AlwaysPullImages" in str(flags.get("enable-admission-plugins")):
        yield "with the admission plugin AlwaysPullImages, all pods ignore preloaded images; use a mirror"
    if inventory.settings.container_runtime.endpoint:
        yield "your container runtime also needs the pause image that its own configuration names"
    if inventory.settings.addons:
        yield (
            "the list lacks images that are compiled into operators or webhooks, and those that a chart adds "
            "only for what it finds in a cluster; `kubeforge images save` in a connected cluster gets those "
            "that its pods use"
        )
