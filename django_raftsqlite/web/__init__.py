"""What the package does in a web server: opening the nodes at its start, and deciding who may see their status."""
