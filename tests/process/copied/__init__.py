"""An application with the models that are hard to copy."""
