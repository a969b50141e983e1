"""A module that the tests share with all instances of an application."""

events: list[object] = []
