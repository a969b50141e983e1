"""The pure core: events go in, and effects come out. It has no clock, socket, file or thread."""
