"""The one way from the services to the core."""
