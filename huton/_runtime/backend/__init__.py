"""The operations on a node, in this process or another, that the public classes and the servers share."""
