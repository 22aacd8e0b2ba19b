"""An application with arrays and search vectors."""
