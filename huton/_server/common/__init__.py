"""Code shared by the Redis and HTTP servers: listening, memory budgets, paging and closing connections."""
