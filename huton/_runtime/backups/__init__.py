"""Write backups and archives to files or object storage, and restore them."""
