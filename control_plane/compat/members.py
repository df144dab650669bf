"""The descriptors that connect the old and the current name of a class member."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from control_plane.compat import keywords


def definitions(cls: type, name: str) -> Iterator[Any]:
    """Yield a member as the class and its bases store it, in lookup order, without following aliases."""
    return (vars(base)[name] for base in cls.__mro__ if name in vars(base))


class Alias:
    """Forwards one name of a method or attribute to another."""

    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> object:
        return getattr(owner if instance is None else instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


class ReleasedOverride(Alias):
    """The current name of a member that a subclass implements under its old name."""

    __slots__ = ()


class OldName(Alias):
    """The old name of a member."""

    __slots__ = ()

    def __get__(self, instance: object, owner: type) -> object:
        members = list(definitions(owner, self._name))
        overrides = [index for index, member in enumerate(members) if isinstance(member, ReleasedOverride)]
        if not overrides:
            return super().__get__(instance, owner)
        # An override has called `super()`, and the current name would lead back to it.
        if inherited := members[overrides[-1] + 1 :]:
            member = inherited[0]
            return member.__get__(instance, owner) if hasattr(member, "__get__") else member
        raise AttributeError(f"the bases of {owner.__name__} do not implement {self._name}")


class TranslatingOldName(OldName):
    """The old name of a method whose parameters were renamed too."""

    __slots__ = ("_current_keywords",)

    def __init__(self, name: str, current_keywords: dict[str, str]) -> None:
        super().__init__(name)
        self._current_keywords = current_keywords

    def __get__(self, instance: object, owner: type) -> object:
        return keywords.accept_released_keywords(super().__get__(instance, owner), self._current_keywords)
