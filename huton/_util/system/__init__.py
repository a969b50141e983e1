"""What differs between Linux, macOS and Windows. Other packages make only calls that behave the same on all three."""

from huton._util.system.name import IS_WINDOWS

__all__ = ["IS_WINDOWS"]
