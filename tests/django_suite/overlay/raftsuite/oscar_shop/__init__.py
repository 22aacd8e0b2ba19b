"""A django-oscar shop whose payments take 300 ms. ``OSCAR_DATABASE`` holds the database settings as JSON."""
