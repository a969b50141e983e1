"""Generate the table of log commands and the table of unsupported Redis commands in the manual."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, get_args

from msgspec import inspect

from huton._server.redis.command_table import COMMANDS
from huton._server.redis.commands.unsupported import UNSUPPORTED_COMMANDS
from huton.core.kv.commands import COMMAND_SINCE
from huton.core.kv.declarations import LogCommand
from huton.core.kv.queues.limit_changes import LimitChange
from huton.core.kv.transactions import TransactionPart

DOCS: Final = Path(__file__).parents[1] / "docs"

SCALARS: Final = {
    inspect.BytesType: "bytes",
    inspect.FloatType: "float",
    inspect.IntType: "integer",
    inspect.StrType: "text",
    inspect.BoolType: "boolean",
    inspect.NoneType: "nil",
}


def pages() -> dict[Path, str]:
    """Return the text of both pages, with up-to-date tables."""
    return {
        DOCS / name: replace_rows((DOCS / name).read_text(), header, rows)
        for name, header, rows in (
            ("internals/formats.md", "| tag | command |", command_rows()),
            ("reference/redis.md", "| not in huton |", unsupported_rows()),
        )
    }


def replace_rows(page: str, header: str, rows: Iterable[Iterable[object]]) -> str:
    """Return *page* with new *rows* in the table whose first line starts with *header*."""
    table = re.search(rf"(?m)^{re.escape(header)}.*\n.*\n((?:\|.*\n)*)", page)
    assert table is not None, header
    body = "".join(f"| {' | '.join(map(str, row))} |\n" for row in rows)
    return page[: table.start(1)] + body + page[table.end(1) :]


def unsupported_rows() -> Iterator[tuple[str, str]]:
    for advice, names in UNSUPPORTED_COMMANDS.items():
        if missing := [f"`{name}`" for name in names.split() if name.encode() not in COMMANDS]:
            yield " ".join(missing), advice


def command_rows() -> Iterator[tuple[object, ...]]:
    for command in sorted(COMMAND_SINCE, key=lambda command: command.__struct_config__.tag):
        fields = ", ".join(f"{field.name}: {describe(field.type)}" for field in inspect.type_info(command).fields)
        result = getattr(command, "apply", command.execute).__annotations__["return"]
        effect = command.__doc__.partition("\n")[0].replace("``", "`")
        yield (
            command.__struct_config__.tag,
            command.__name__,
            fields or "none",
            re.search(r"\w+Result", result)[0],
            command.since,
            "yes" if command in get_args(TransactionPart) else "no",
            allowed_on_full_disk(command),
            effect,
        )


def allowed_on_full_disk(command: type[LogCommand]) -> str:
    if command.frees_space in (LogCommand.frees_space, False):
        return "no"
    return "yes" if command.frees_space is True else "if it only frees space"


def describe(kind: inspect.Type) -> str:  # noqa: PLR0911  # one case for each kind of type
    """Return the name of a field's MessagePack type."""
    match kind:
        case inspect.LiteralType(values):
            return " or ".join(f"`{value}`" for value in values)
        case inspect.VarTupleType(item_type):
            return f"array of {describe(item_type)}"
        case inspect.TupleType(item_types):
            return f"[{', '.join(map(describe, item_types))}]"
        case inspect.UnionType([inspect.StructType(cls), *_]) if issubclass(cls, LimitChange):
            return "[changes](#limits-of-queues)"
        case inspect.UnionType([inspect.StructType(cls), *_]):
            return "commands" if issubclass(cls, LogCommand) else "conditions"
        case inspect.StructType(fields=fields):
            return f"[{', '.join(f'{field.name}: {describe(field.type)}' for field in fields)}]"
        case inspect.UnionType(types):
            return " or ".join(map(describe, types))
    return SCALARS[type(kind)]


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text)
