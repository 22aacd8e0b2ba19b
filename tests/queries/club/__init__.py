"""The application of a site that switches "compatibility" on for its existing database."""
