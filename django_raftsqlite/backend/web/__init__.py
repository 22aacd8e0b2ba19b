"""What the package does in a web server: opening the nodes, and guarding their status and the uploads."""
