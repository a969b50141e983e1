"""Save and replay the steps, waits and timeouts of workflows."""
