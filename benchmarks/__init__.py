"""The benchmarks, one in each folder. README.md has their commands and figures."""
