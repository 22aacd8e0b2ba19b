"""Small tools that every layer may import. They import nothing else of this package but its exceptions."""
