"""Argument parsing for keys and values that begin with a dash."""

from __future__ import annotations

import re
from typing import Final

import click

TEXT_FLAG: Final = "--text"

_OPTION: Final = re.compile(r"--?[A-Za-z][\w-]*(=.*)?", re.DOTALL)


class DashArgumentsCommand(click.Command):
    """A click command that accepts positional arguments that begin with a dash, such as ``-7``.

    An argument that looks like an option name is still parsed as an option. If the command has a ``--text`` flag, the
    positional arguments that follow the flag are taken literally.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:  # Shell completion, where the last option may still lack its value.
            return super().parse_args(ctx, args)
        try:
            options, positionals = self._split_args(ctx, args)
            return super().parse_args(ctx, [*options, "--", *positionals])
        except click.NoSuchOption as error:
            message = f"unknown option {error.option_name!r}; to pass it as an argument, put it after --."
            raise click.NoSuchOption(error.option_name, message, error.possibilities, ctx) from None

    def _split_args(self, ctx: click.Context, args: list[str]) -> tuple[list[str], list[str]]:
        """Split *args* into (options with their values, positional arguments)."""
        value_options = {
            name
            for param in self.params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        flags = {name for param in self.params for name in param.opts} - value_options
        positional_count = sum(isinstance(param, click.Argument) for param in self.params)
        options: list[str] = []
        positionals: list[str] = []
        remaining = list(args)
        while remaining:
            arg = remaining.pop(0)
            if arg == "--":
                return options, positionals + remaining
            if arg == TEXT_FLAG and TEXT_FLAG in flags:
                missing = max(positional_count - len(positionals), 0)
                if remaining[:1] == ["--"] and len(remaining) > missing:
                    del remaining[0]
                positionals += remaining[:missing]
                del remaining[:missing]
                options.append(arg)
            elif _OPTION.fullmatch(arg) is None:
                positionals.append(arg)
            elif len(arg) > 2 and arg[1] != "-":
                # click would parse this as several one-letter options, possibly including -h.
                raise click.NoSuchOption(arg, ctx=ctx)
            else:
                options.append(arg)
                if arg in value_options:
                    if not remaining:
                        raise click.BadOptionUsage(arg, f"Option {arg!r} requires an argument.", ctx)
                    options.append(remaining.pop(0))
        return options, positionals
