"""Template evaluation."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.util.template.optional_fields import FreeFormMapping, OmitEmptyDocument
from swarmpy.util.template.syntax import (
    AssignAction,
    Call,
    ControlBlock,
    Field,
    Literal,
    Operand,
    OutputAction,
    Part,
    Pipeline,
    Variable,
    parse_parts,
)
from swarmpy.util.template.values import (
    FUNCTIONS,
    Function,
    MissingMapValue,
    NullIndexResult,
    Value,
    format_time,
    format_value,
    is_true,
    to_unix_time,
)

CHARACTERS_PER_STEP: Final = 100
"""Number of characters of function arguments or output that count as one evaluation step."""
_ENTRIES_PER_STEP: Final = 4


class TooManyStepsError(SwarmError):
    """A template exceeded its budget of steps."""

    def __init__(self, limit: float) -> None:
        super().__init__(
            Code.INVALID_ARGUMENT,
            f"the templates take more than {limit} steps or {limit * CHARACTERS_PER_STEP} characters to "
            "expand: make them smaller",
        )


class TemplateStepBudget:
    """A budget of evaluation steps, which keeps an untrusted template from running indefinitely."""

    def __init__(self, max_steps: float) -> None:
        self._limit = self._remaining = max_steps

    def spend(self, steps: int = 1) -> None:
        self._remaining -= steps
        if self._remaining < 0:
            raise TooManyStepsError(self._limit)

    def spend_on_text(self, text: str) -> str:
        """Charge the budget for the length of `text`, and return it."""
        self.spend(len(text) // CHARACTERS_PER_STEP)
        return text

    def spend_on_value(self, value: Value) -> None:
        """Charge the budget for the size of an argument, since a template function may print or compare all of it."""
        if self._limit == math.inf:
            return
        if isinstance(value, str):
            self.spend_on_text(value)
        elif isinstance(value, Mapping):
            self.spend(len(value) // _ENTRIES_PER_STEP)
            for key, item in value.items():
                self.spend_on_text(key)
                self.spend_on_value(item)


class VariableScope(dict[str, Value]):
    """The template variables in scope, along with the step budget."""

    def __init__(self, found: Mapping[str, Value], steps: TemplateStepBudget) -> None:
        super().__init__(found)
        steps.spend(len(found) // CHARACTERS_PER_STEP)
        self.steps = steps


@dataclass(frozen=True, slots=True)
class Template:
    """A parsed template."""

    parts: tuple[Part, ...]

    def render(self, data: Mapping[str, Value], *, steps: TemplateStepBudget | None = None) -> str:
        """Render the template with `data`.

        Args:
            steps: the budget to charge; None means unlimited.

        Raises:
            SwarmError: INVALID_ARGUMENT for an unknown field, invalid function arguments or an exhausted budget.
        """
        steps = steps or TemplateStepBudget(math.inf)
        try:
            return "".join(map(steps.spend_on_text, _render_parts(self.parts, data, VariableScope({"$": data}, steps))))
        except RecursionError as error:
            raise invalid("the template is nested too deeply") from error

    def render_header(self, name: Callable[[str], str]) -> str:
        """Render a table header by replacing each field reference with `name(field)`.

        Args:
            name: receives a field name such as `Status`, or `Label.tier` for `{{.Label "tier"}}`.
        """
        return "".join(_render_header(self.parts, name))


def parse(source: str, functions: Mapping[str, Function] = FUNCTIONS, *, with_escapes: bool = True) -> Template:
    r"""Parse a template.

    Args:
        functions: the functions that it may call, by name.
        with_escapes: whether `\t` and `\n` in literal text mean tab and newline.

    Raises:
        SwarmError: INVALID_ARGUMENT for a syntax error.
    """
    try:
        return Template(parse_parts(source, functions, with_escapes=with_escapes))
    except RecursionError as error:
        raise invalid("the template is nested too deeply") from error


def _render_header(parts: Iterable[Part], name: Callable[[str], str]) -> Iterator[str]:
    for part in parts:
        match part:
            case str():
                yield part
            case OutputAction():
                yield " ".join(map(name, _referenced_fields(part.pipeline)))
            case ControlBlock():
                yield from _render_header(part.body, name)


def _referenced_fields(pipeline: Pipeline) -> Iterator[str]:
    for command in pipeline.commands:
        match command:
            case (Field(names=("Label",)), Literal(value=str(label))):
                yield f"Label.{label}"
                continue
        for operand in command:
            if isinstance(operand, Field):
                yield ".".join(operand.names)
            elif isinstance(operand, Pipeline):
                yield from _referenced_fields(operand)


def _render_parts(parts: Iterable[Part], dot: Value, variables: VariableScope) -> Iterator[str]:
    for part in parts:
        variables.steps.spend()
        match part:
            case str():
                yield part
            case OutputAction():
                yield format_value(_eval_pipeline(part.pipeline, dot, variables))
            case AssignAction():
                variables[part.name] = _eval_pipeline(part.pipeline, dot, variables)
            case ControlBlock():
                yield from _render_block(part, dot, VariableScope(variables, variables.steps))


def _render_block(block: ControlBlock, dot: Value, variables: VariableScope) -> Iterator[str]:
    value = _eval_pipeline(block.pipeline, dot, variables)
    if not is_true(value):
        yield from _render_parts(block.otherwise, dot, variables)
    elif block.kind == "range":
        for key, item in _range_items(value):
            variables.steps.spend()
            variables.update(zip(reversed(block.names), (item, key), strict=False))
            yield from _render_parts(block.body, item, variables)
    else:
        variables.update(dict.fromkeys(block.names, value))
        yield from _render_parts(block.body, value if block.kind == "with" else dot, variables)


def _range_items(value: Value) -> Iterable[tuple[Any, Any]]:
    """Return the (key, item) pairs that `range` iterates over. Mappings are sorted by key."""
    if isinstance(value, Mapping):
        return sorted(value.items())
    if isinstance(value, list | tuple):
        return enumerate(value)
    raise invalid(f"range needs a list or a mapping, not {format_value(value)!r}")


def _eval_pipeline(pipeline: Pipeline, dot: Value, variables: VariableScope) -> Value:
    piped: tuple[Value, ...] = ()
    for head, *arguments in pipeline.commands:
        variables.steps.spend(1 + len(arguments))
        values = (*(_eval_operand(argument, dot, variables) for argument in arguments), *piped)
        piped = (_eval_command(head, values, dot, variables),)
    return piped[0]


def _eval_command(head: Operand, values: tuple[Value, ...], dot: Value, variables: VariableScope) -> Value:
    if isinstance(head, Call):
        for value in values:
            variables.steps.spend_on_value(value)
        try:
            result = head.apply(*values)
        except (LookupError, TypeError, ValueError, AttributeError, OverflowError) as error:
            raise invalid(
                f"invalid arguments for {head.function} ({' '.join(map(repr, values)) or 'none'}): {error}"
            ) from error
        return variables.steps.spend_on_text(result) if isinstance(result, str) else result
    if isinstance(head, Field) and head.names[-1:] == ("Label",) and len(values) == 1:
        return _eval_label(dot, format_value(values[0]))
    if isinstance(head, Field) and head.names[-1:] == ("Format",) and len(values) == 1:
        time = _eval_operand(Field(head.names[:-1], head.base), dot, variables)
        variables.steps.spend(len(layout := format_value(values[0])))
        if isinstance(time, str) and (text := format_time(time, layout)) is not None:
            return text
    if values:
        raise invalid(f"cannot pass {' '.join(map(repr, values))} to a non-function: use one of {', '.join(FUNCTIONS)}")
    return _eval_operand(head, dot, variables)


def _eval_label(row: Value, name: str) -> str:
    """Evaluate `{{.Label "name"}}` for a row. A missing label is an empty string."""
    if not isinstance(row, Mapping):
        raise _unknown_field_error(".Label", row, "")
    labels = row.get("Labels") or {}
    if isinstance(labels, str):
        labels = dict(pair.split("=", 1) for pair in labels.split(",") if "=" in pair)
    return format_value(labels.get(name, ""))


def _eval_operand(operand: Operand, dot: Value, variables: VariableScope) -> Value:
    match operand:
        case Literal():
            return operand.value
        case Variable():
            if operand.name not in variables:
                raise invalid(f"undefined variable {operand.name}: set it with {{{{{operand.name} := ...}}}}")
            return variables[operand.name]
        case Field():
            variables.steps.spend(len(operand.names))
            base = dot if operand.base is None else _eval_operand(operand.base, dot, variables)
            return _eval_fields(base, operand.names)
        case Pipeline():
            return _eval_pipeline(operand, dot, variables)
        case Call():
            return _eval_command(operand, (), dot, variables)


def _eval_fields(value: Value, names: tuple[str, ...]) -> Value:
    seen = ""
    for name in names:
        if isinstance(value, NullIndexResult):
            value = value if isinstance(value, MissingMapValue) else ""
        elif isinstance(value, FreeFormMapping):
            value = value[name] if name in value else MissingMapValue()
        elif isinstance(value, Mapping) and (known := _find_key(name, value)) is not None:
            value = (
                value.empty[known] if isinstance(value, OmitEmptyDocument) and known in value.empty else value[known]
            )
        elif isinstance(value, str) and (number := to_unix_time(value, name)) is not None:
            value = number
        else:
            raise _unknown_field_error(f"{seen}.{name}", value, seen)
        seen += f".{name}"
    return value


def _find_key(name: str, value: Mapping[str, Value]) -> str | None:
    """Find a field's key, falling back to a case-insensitive match because Go and JSON names differ (`.ID`, `Id`)."""
    fields = {**value, **value.empty} if isinstance(value, OmitEmptyDocument) else value
    return name if name in fields else next((field for field in fields if field.lower() == name.lower()), None)


def _unknown_field_error(path: str, value: Value, inside: str) -> SwarmError:
    if not isinstance(value, Mapping):
        what = "is empty" if value is None else "has no fields"
        return invalid(f"there is no field {path}: {inside or format_value(value)} {what}")
    names = {**value, **value.empty} if isinstance(value, OmitEmptyDocument) else value
    known = " ".join(f"{inside}.{name}" for name in names)
    return invalid(f"there is no field {path}; known fields: {known}")
