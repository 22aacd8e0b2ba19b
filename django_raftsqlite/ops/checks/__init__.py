"""System checks, one module for each thing that they look at; Django finds them through ops/validation.py."""
