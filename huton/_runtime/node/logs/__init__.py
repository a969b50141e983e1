"""What a node logs for its operators: errors, cluster events, outages and refused messages."""
