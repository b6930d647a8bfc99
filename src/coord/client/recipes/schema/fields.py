"""What a class of settings takes: the names, types and defaults of its fields."""

from __future__ import annotations

import builtins
import dataclasses
import sys
from annotationlib import Format, get_annotations
from collections import ChainMap
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from inspect import Parameter, signature
from types import NoneType, get_original_bases
from typing import Annotated, Any, Final, TypeAliasType, Union, get_args, get_origin, get_type_hints

import attrs
from attrs import frozen

type Path = tuple[str, ...]
"""Where a value stands in nested dicts."""


@frozen
class Unresolved:
    """Stands for an annotation that cannot be evaluated, such as a name that is imported only for type checkers."""

    why: str

    def __repr__(self) -> str:
        return f"unknown type ({self.why})"


@frozen
class Field:
    """One field of a class."""

    attribute: str
    paths: tuple[Path, ...]
    """Where the constructor looks for the value. Only pydantic's aliases make more than one path, or a longer one."""
    hint: Any
    is_required: bool
    default: Callable[[], object]


def validates_itself(kind: object) -> bool:
    """Return whether `kind` is a model or a dataclass of pydantic. coord neither imports nor needs that library."""
    return hasattr(kind, "model_validate") or hasattr(kind, "__pydantic_validator__")


def is_named_tuple(kind: object) -> bool:
    """Return whether `kind` is a class of tuples that is made from its named fields, and not from a text to parse."""
    if not (isinstance(kind, type) and issubclass(kind, tuple) and hasattr(kind, "_fields")):
        return False
    return [one.name for one in _parameters(kind)] == list(kind._fields)


def has_fields(kind: object) -> bool:
    """Return whether `kind` is a class whose objects are made from a JSON object, or from nested keys."""
    is_record = isinstance(kind, type) and (attrs.has(kind) or dataclasses.is_dataclass(kind))
    return is_record or is_named_tuple(kind) or validates_itself(kind)


def unwrapped(hint: Any) -> Any:
    """Return the type that an alias, a `NewType`, `Annotated`, `Final` or `InitVar` stands for."""
    origin = get_origin(hint)
    if origin in (Annotated, Final):
        return unwrapped(get_args(hint)[0])
    if isinstance(origin or hint, TypeAliasType):
        try:
            value = (origin or hint).__value__
            given = dict(zip(hint.__type_params__, get_args(hint), strict=False))
            needed = getattr(value, "__parameters__", ())
            return unwrapped(value[*map(given.get, needed)] if given and needed else given.get(value, value))
        except Exception as error:
            return Unresolved(str(error))
    if isinstance(hint, dataclasses.InitVar):
        return unwrapped(hint.type)
    if hasattr(hint, "__supertype__"):
        return unwrapped(hint.__supertype__)
    return NoneType if hint is None else Any if hint is Final or hint is Parameter.empty else hint


def alternatives(hint: Any) -> list[Any]:
    """Return the unwrapped members of a union, or else only the unwrapped type."""
    hint = unwrapped(hint)
    return [one for member in get_args(hint) for one in alternatives(member)] if get_origin(hint) is Union else [hint]


def without_none(hint: Any) -> Any:
    """Return the unwrapped type of a field that has one type, or that type and None. Otherwise return None."""
    found = [one for one in alternatives(hint) if one is not NoneType]
    return found[0] if len(found) == 1 else None


@lru_cache(maxsize=256)
def fields_of(kind: type) -> tuple[Field, ...]:
    """Return the fields of a class. Raises `TypeError` for a model that pydantic cannot complete."""
    if not validates_itself(kind):
        return tuple(_of_parameter(kind, one) for one in _parameters(kind))
    model: Any = kind
    if not getattr(model, "__pydantic_complete__", True) and hasattr(model, "model_rebuild"):
        try:
            model.model_rebuild()
        except NameError as error:
            raise TypeError(f"{kind.__name__} cannot hold settings, because {error}") from None
    config = getattr(model, "model_config", None) or getattr(model, "__pydantic_config__", {})
    fields = [_of_model(name, info, config) for name, info in getattr(model, "__pydantic_fields__", {}).items()]
    # A model's own `__init__` may take more. Those of pydantic's `BaseSettings` are options, and have an underscore.
    known = {name for one in fields for name in (one.attribute, *(path[0] for path in one.paths))}
    more = [one for one in _parameters(kind) if one.name not in known and not one.name.startswith("_")]
    return (*fields, *(_of_parameter(kind, one) for one in more))


def takes_text(kind: type) -> bool:
    """Return whether a class declares that it is made from text, as `SecretStr`, which is a `Secret[str]`, does."""
    hints = [get_args(base) for base in get_original_bases(kind)]
    with suppress(ValueError):  # a compiled class may have no signature
        hints += [(without_none(one.hint),) for one in fields_of(kind)[:1]]
    return issubclass(kind, str) or (str,) in hints


def _parameters(kind: type) -> list[Parameter]:
    parameters = signature(kind, annotation_format=Format.FORWARDREF).parameters.values()
    return [one for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]


def _of_model(name: str, info: Any, config: dict[str, Any]) -> Field:
    """Return a field of a pydantic model. The model's signature would not do, because it leaves out most aliases."""
    alias = (info.validation_alias or info.alias) if config.get("validate_by_alias", True) else None
    paths = [tuple(getattr(one, "path", [one])) for one in getattr(alias, "choices", [alias]) if one]
    if not paths or config.get("populate_by_name") or config.get("validate_by_name"):
        paths.append((name,))
    default = partial(info.get_default, call_default_factory=True, validated_data={})
    # A validator may make the text from something else, such as a list. So only a plain `str` gets JSON undecoded.
    is_plain = info.annotation in (str, str | None) and not info.metadata
    hint = Any if without_none(info.annotation) is str and not is_plain else info.annotation
    return Field(name, tuple(paths), hint, info.is_required(), default)


def _of_parameter(kind: Any, parameter: Parameter) -> Field:
    attribute = parameter.name
    factory: Any = None
    if attrs.has(kind):
        for one in attrs.fields(kind):
            if one.alias == parameter.name:
                attribute = one.name
                factory = None if getattr(one.default, "takes_self", True) else one.default.factory
    elif dataclasses.is_dataclass(kind):
        factory = next((one.default_factory for one in dataclasses.fields(kind) if one.name == attribute), None)
    default = factory if callable(factory) else lambda: parameter.default
    hint = _resolved(kind, attribute, parameter.annotation)
    return Field(attribute, ((parameter.name,),), hint, parameter.default is parameter.empty, default)


def _resolved(kind: type, attribute: str, annotation: object) -> Any:
    """Evaluate one annotation, so that a name which another one lacks does no harm.

    The names are those of the class that declares the field. The `__init__` that attrs generates does not have them.
    The class's own attributes come last, because a method `dict` or a field `list` must not hide the type.
    """
    owner = kind
    with suppress(Exception):
        owner = next(one for one in kind.__mro__ if attribute in get_annotations(one, format=Format.FORWARDREF))
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    try:
        holder = type("Holder", (), {"__annotations__": {"field": annotation}})
        return get_type_hints(holder, module, ChainMap({}, module, vars(builtins), dict(vars(owner))))["field"]
    except Exception as error:
        return Unresolved(str(error))
