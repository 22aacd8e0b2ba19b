"""Real orders while processes are killed."""
